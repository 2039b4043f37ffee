"""The node's limit on open files. It needs about 40, plus one for each connection and for each inbox in use."""

import contextlib
import resource

from fleettrio.deploy.broker.running import Record

_WANTED = (65_536, 24_576, 10_240)
"""The limit of RabbitMQ's own packages, then the caps of macOS, which reports its hard limit as unlimited."""
_WARNING_SHARE = 0.8


def raise_limit() -> int:
    """Raise the soft limit of this process and its future children as far as is useful, and return it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in _WANTED:
        limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        if soft == resource.RLIM_INFINITY or soft >= limit:
            break
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return limit
    return 0 if soft == resource.RLIM_INFINITY else soft


def count_if_short(record: Record) -> int:
    """Return how many files a running node has open if that is close to its limit, and otherwise 0."""
    import psutil  # slow to load, and `doctor` imports this module

    with contextlib.suppress(psutil.Error):
        count = psutil.Process(record.processes[-1]).num_fds()
        if 0 < record.open_files * _WARNING_SHARE < count:
            return count
    return 0
