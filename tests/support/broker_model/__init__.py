"""An in-memory model of RabbitMQ for tests and simulations. This package is internal.

`broker` is the synchronous model, `message` and `frames` define its data, and `session` adapts it to
`fleettrio.daemon.broker.port` under Trio.
"""
