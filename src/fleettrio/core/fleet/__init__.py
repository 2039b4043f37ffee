"""This host's view of the fleet.

- `link`: the state of the broker connection and its unconfirmed publishes.
- `presence`, `peers`: sending and receiving heartbeats.
- `roster`: the directory of hosts and agents, and address resolution.
- `inactive`: the agents whose tasks show no activity.
- `ssh`: the hosts behind ssh links, and the states of those links.
- `epochs`: heartbeat numbering and the detection of cloned hosts.
- `ping`: round-trip time and clock offset measurements.
"""
