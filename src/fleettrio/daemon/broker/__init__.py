"""The connection to RabbitMQ.

- `port`: the `BrokerSession` interface that the rest of fleettrio uses.
- `session`, `declare`: its implementation, on top of the connection and channel interfaces in `connection`.
- `publisher`, `quorum`: its publishing half, and its workarounds for quorum queues.
- `amqp`, `streams`, `library_compat`: the adapter between Trio and the asyncio AMQP libraries.
- `stepped_loop`: their event loop.
- `fast_path`, `standard_path`: publishing and consuming with our own frame codec, or through aiormq.
- `login`: broker addresses, credentials, TLS and failover.
"""
