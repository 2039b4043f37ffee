"""A log for problems that recur with every retry, or as often as a remote party likes."""

import time
from collections.abc import Callable

from fleettrio._util.observe import get_logger

_WINDOW_S = 600
_MAX_LINES = 20


class ThrottledLog:
    """Logs each distinct warning once in ten minutes, and at most 20 of them. The next line counts the omitted ones."""

    def __init__(self, part: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._log = get_logger(part)
        self._clock = clock
        self._window_start = clock()
        self._logged: set[tuple[str, ...]] = set()
        self._suppressed = 0

    def warning(self, event: str, **fields: str) -> bool:
        """Return whether the warning was logged."""
        if self._clock() - self._window_start >= _WINDOW_S:
            self._window_start = self._clock()
            self._logged.clear()
        line = (event, *fields.values())
        if line in self._logged or len(self._logged) >= _MAX_LINES:
            self._suppressed += 1
            return False
        self._logged.add(line)
        self._write(self._log.warning, event, {**fields, "suppressed": self._suppressed})
        self._suppressed = 0
        return True

    def info(self, event: str, **fields: str) -> None:
        """Log a rare event, without throttling."""
        self._write(self._log.info, event, dict(fields))

    @staticmethod
    def _write(log: Callable[..., object], event: str, fields: dict[str, object]) -> None:
        try:
            log(event, **{name: value for name, value in fields.items() if value})
        except OSError:
            pass  # the log may be on the disk that is being reported as full
