"""Find file descriptors for the clients' connections, without taking those that the daemon needs itself.

The soft limit is often 1,024 and the hard limit far higher. The programs that the daemon starts inherit the soft limit,
and may rely on it to stay within the range of `select()`. It is therefore raised only for the instant in which a
connection is moved to a descriptor above it, where Linux lets it keep working. Only a program that another thread
starts in that instant inherits it. Other systems may check the limit again when a descriptor is polled, so there it
stays raised. Nothing is raised while three quarters of the soft limit are free.
"""

import contextlib
import fcntl
import resource
import sys

import trio

_CEILING = 10_240
"""The most that macOS allows, although it reports its hard limit as unlimited."""
_RESERVE = 256
"""For the store, the broker, files and child processes."""


class Descriptors:
    """The descriptors that connections may use, given this process's limits."""

    def __init__(self) -> None:
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        soft, hard = (_CEILING if limit == resource.RLIM_INFINITY else limit for limit in limits)
        self._soft, self._ceiling = soft, min(hard, _CEILING)
        self._reserve = min(_RESERVE, soft // 2)
        self.available = self._ceiling - self._reserve

    def move_up(self, stream: trio.SocketStream) -> trio.SocketStream:
        """Return a new connection's stream, with a descriptor above the soft limit if the lower ones are filling up."""
        if not self._soft // 4 <= stream.socket.fileno() < self._soft < self._ceiling:
            return stream
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        with contextlib.suppress(OSError, ValueError):  # the upper range is full, or the system refuses the limit
            resource.setrlimit(resource.RLIMIT_NOFILE, (self._ceiling, limits[1]))
            try:
                moved = fcntl.fcntl(stream.socket, fcntl.F_DUPFD_CLOEXEC, self._soft)
            finally:
                if sys.platform == "linux":
                    resource.setrlimit(resource.RLIMIT_NOFILE, limits)
            stream.socket.close()
            return trio.SocketStream(trio.socket.socket(fileno=moved))
        return stream

    def is_reserved(self, descriptor: int) -> bool:
        """Return whether a descriptor is among the last below the soft limit. It is issued only if no lower is free."""
        return self._soft - self._reserve <= descriptor < self._soft
