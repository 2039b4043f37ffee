"""The two AMQP implementations, fast and standard (`stock`), and which one a session is expected to use."""

from __future__ import annotations

import pytest

from fleettrio.config.broker import BrokerSettings
from fleettrio.daemon.broker.amqp import FAST_PATH_DISABLED
from fleettrio.daemon.broker.library_compat import USES_TRIO_ASYNCIO, library_fallback_reason

__all__ = ("IO_PATHS", "expected_io_path")

_OTHER_PATHS = ("stock", "stepped") if USES_TRIO_ASYNCIO else ("stock",)
IO_PATHS = ("fast", *(pytest.param(name, marks=pytest.mark.release) for name in _OTHER_PATHS))
"""`stepped` is the fast path on the event loop of Python 3.14 (`tests/integration/broker/conftest.py`)."""


def expected_io_path(settings: BrokerSettings) -> tuple[str, str]:
    """Return the expected `BrokerSession.io_path`. Untested library versions always select the standard path."""
    if not settings.fast_lane:
        return "stock", FAST_PATH_DISABLED
    return ("stock" if library_fallback_reason() else "fast"), library_fallback_reason()
