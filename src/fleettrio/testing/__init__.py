"""Test support for fleettrio and its plugins, also used by the demo and the benchmarks.

- `fleet` and `hosts` run real daemons on this machine.
- `broker_node` runs a private RabbitMQ node, and `cluster` runs three.
- `proxy` injects network faults, and `raw_client` publishes arbitrary AMQP frames.
- `agents`, `herdr_server` and `opencode_server` imitate the programs that fleettrio delivers to.
- `transport_contract` is the conformance suite for transports. It runs on a fixture defined in `bench`.
"""
