"""Find what this host's kernel can enforce."""

import errno
import os
import sys
from collections.abc import Collection

from fleettrio._util import landlock
from fleettrio.errors import ConfigError

ABI_VARIABLE = "FLEETTRIO_LANDLOCK_ABI"
"""Imitates a kernel with an older version of Landlock, for tests."""
REMEDY = "a run on that host needs --skip-permissions, for the account's full rights, or a profile with a `sandbox`"
NEWEST_ABI = landlock.SOCKETS_ABI
"""Later versions add nothing that the boundary uses."""
_OLDEST_ABI = 2
"""With version 1, no file can move to another folder, which breaks most package managers."""
_FIRST_ABI = {"truncation": landlock.TRUNCATION_ABI, "signals": landlock.SIGNALS_ABI, "sockets": landlock.SOCKETS_ABI}
_RISKS = {
    "truncation": "empty your files (before Linux 6.2)",
    "signals": "end your processes (before Linux 6.12)",
    "sockets": "reach your tmux and ssh-agent by their paths (before Linux 7.1)",
}


def host_abi() -> int:
    """Return the version of Landlock that a boundary can use here, or 0."""
    return 0 if missing_boundary() else _abi()


def unenforced(abi: int) -> list[str]:
    """Return the subjects that a version of Landlock leaves open."""
    return [subject for subject, first in _FIRST_ABI.items() if abi < first]


def describe_unenforced(subjects: Collection[str]) -> str:
    risks = [risk for subject, risk in _RISKS.items() if subject in subjects]
    return f"a command can still {', and '.join(risks)}" if risks else ""


def missing_boundary() -> str:
    """Say why this host can have no boundary, or return ""."""
    if sys.platform != "linux":
        return "only Linux has Landlock"
    try:
        version = _abi()
    except OSError as error:
        if error.errno == errno.EOPNOTSUPP:
            return "Landlock is turned off; the kernel's parameter `lsm` turns it on"
        return "the kernel has no Landlock, or a container blocks it"
    if version < _OLDEST_ABI:
        return f"the kernel's Landlock has ABI {version}, and {_OLDEST_ABI} (Linux 5.19) is needed"
    return ""


def require_boundary() -> None:
    """Raise `ConfigError` if this host can have no boundary. A stalled run shows only the message, and no hint."""
    if cause := missing_boundary():
        raise ConfigError([f"the host cannot confine agents and checks: {cause}; {REMEDY}"])


def _abi() -> int:
    return min(landlock.abi(), NEWEST_ABI, int(os.environ.get(ABI_VARIABLE) or NEWEST_ABI))
