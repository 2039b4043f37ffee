"""The daemon's state machine: events in, actions out. It does no I/O, reads no clock and starts no tasks.

Start with `gateway`, the entry point, and `wiring`, which constructs and connects the components. `inbound.push` is a
typical component. `docs/architecture.md` lists the layers.
"""
