"""The two AMQP implementations, fast and standard (`stock`), and which one a session is expected to use."""

import pytest

from fleettrio.config.broker import BrokerSettings
from fleettrio.daemon.broker.amqp import FAST_PATH_DISABLED
from fleettrio.daemon.broker.library_compat import library_fallback_reason

IO_PATHS = ("fast", pytest.param("stock", marks=pytest.mark.release))


def expected_io_path(settings: BrokerSettings) -> tuple[str, str]:
    """Return the expected `BrokerSession.io_path`. Untested library versions always select the standard path."""
    if not settings.fast_lane:
        return "stock", FAST_PATH_DISABLED
    return ("stock" if library_fallback_reason() else "fast"), library_fallback_reason()
