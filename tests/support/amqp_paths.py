"""The two AMQP implementations, fast and standard (`stock`), and which one a session is expected to use."""

from __future__ import annotations

from fleettrio.broker.amqp import FAST_PATH_DISABLED
from fleettrio.broker.library_compat import why_stock
from fleettrio.config.broker import BrokerSettings

__all__ = ("LANES", "lane_of")

LANES = ("fast", "stock")


def lane_of(settings: BrokerSettings) -> tuple[str, str]:
    """Return the expected `BrokerSession.io_path`. Untested library versions always select the standard path."""
    if not settings.fast_lane:
        return "stock", FAST_PATH_DISABLED
    return ("stock" if why_stock() else "fast"), why_stock()
