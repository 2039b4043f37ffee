"""Reserve loopback ports before a test server listens on them."""

from fleettrio.deploy.broker.ports import held_port

__all__ = ("held_port",)
