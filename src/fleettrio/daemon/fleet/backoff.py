"""The delay between attempts to open a broker session: exponential, with jitter.

The delay grows from 0.2 s to 5 s. It is capped at 1 s while the port refuses connections, so that a restarted broker is
found quickly.
"""

import random

import trio

from fleettrio.daemon.broker.port import ConsumerLocked, QueueMismatch
from fleettrio.errors import ConfigError, PortRefused, SessionLost

FIRST_RETRY_S, MAX_RETRY_S, MAX_REFUSED_RETRY_S = 0.2, 5.0, 1.0
STEADY_S = 10.0
"""A session that lasts this long resets the back-off."""
SESSION_ERRORS = (SessionLost, ConsumerLocked, QueueMismatch, ConfigError)
"""The failures to retry. A dead connection's lock expires, and the password and CA files are read on every connect."""


class Backoff:
    """Tracks consecutive failures of one session."""

    def __init__(self) -> None:
        self._wait_s = FIRST_RETRY_S
        self._attempt_at = trio.current_time()

    def next_delay(self, error: BaseException) -> float:
        """Return how many seconds to wait after an attempt that ended with `error`."""
        if trio.current_time() - self._attempt_at > STEADY_S:
            self._wait_s = FIRST_RETRY_S
        wait_s = min(self._wait_s, MAX_REFUSED_RETRY_S if isinstance(error, PortRefused) else MAX_RETRY_S)
        delay_s = wait_s * random.uniform(0.8, 1.2)  # noqa: S311 - not for secrets
        self._wait_s, self._attempt_at = 2 * wait_s, trio.current_time() + delay_s
        return delay_s
