"""Requests that are addressed to a gateway rather than to an agent.

- `client`, `server`: sending control requests, and executing each at most once.
- `rpc`: named procedure calls between gateways.
- `claims`: leases on work keys, built on `rpc`.
- `pause`: pausing and resuming delivery.
- `trace`: collecting the records of one trace from every host.
"""
