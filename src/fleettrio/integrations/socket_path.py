"""Locate the daemon's socket using only the standard library, for programs that must start quickly.

The result matches `config.paths.resolve_paths`, without its validation. A test compares the two.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping

__all__ = ("socket_path",)


def socket_path(env: Mapping[str, str]) -> str:
    """Return the path of the daemon's socket for the environment `env`."""
    home = env.get("FLEETTRIO_HOME", "")
    if home:
        return os.path.join(os.path.expanduser(home), "run", "fleettrio.sock")
    if sys.platform != "linux":
        from fleettrio.config.paths import resolve_paths  # slower, but only Linux's rule is simple to duplicate

        return str(resolve_paths(env).socket)
    state = env.get("XDG_STATE_HOME", "").strip() or os.path.expanduser("~/.local/state")
    return os.path.join(state, "fleettrio", "run", "fleettrio.sock")
