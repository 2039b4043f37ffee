"""The one rule for where a home's folders and socket are, and how to reach a socket whose path is too long.

The hook imports this module at every event, so it uses only modules that the interpreter has already loaded. The
defaults are those of platformdirs, which is too slow to import here; a test compares the two.
"""

from __future__ import annotations

import errno
import os
import sys

TYPE_CHECKING = False  # type checkers recognise the name, and `typing` is slow to import
if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = ("SOCKET_NAME", "SOCKET_PATH_LIMIT", "SocketAddress", "home_folders", "socket_path")

SOCKET_NAME = "fleettrio.sock"
SOCKET_PATH_LIMIT = 100
"""The longest path that is used as a socket address, in bytes. macOS allows 103 and Linux 107."""
_DESCRIPTORS = "/proc/self/fd"


def home_folders(env: Mapping[str, str]) -> tuple[str, str, str]:
    """Return the configuration, state and run folders. Raise `OSError` if they would depend on the working directory.

    They are under `FLEETTRIO_HOME` in `env`, or else in the default locations of this process's user. The run folder
    is never the platform's runtime folder, which some of a user's sessions lack (cron, ssh, containers): all sessions
    must find the same daemon.
    """
    if home := env.get("FLEETTRIO_HOME"):
        root = _expand(home)
        if not os.path.isabs(root):
            raise OSError(errno.EINVAL, f"FLEETTRIO_HOME: {home!r} is a relative path; it must be absolute")
        return root, os.path.join(root, "state"), os.path.join(root, "run")
    state = _default_folder("XDG_STATE_HOME", "~/.local/state")
    return _default_folder("XDG_CONFIG_HOME", "~/.config"), state, os.path.join(state, "run")


def socket_path(env: Mapping[str, str]) -> str:
    """Return the path of the daemon's socket. Raise `OSError` as `home_folders` does."""
    return os.path.join(home_folders(env)[2], SOCKET_NAME)


def _default_folder(variable: str, linux_default: str) -> str:
    base = os.environ.get(variable, "")
    if not os.path.isabs(base):  # the XDG specification says to ignore a relative path
        base = _expand("~/Library/Application Support" if sys.platform == "darwin" else linux_default)
    if not os.path.isabs(base):
        raise OSError(errno.EINVAL, "cannot find your home directory: HOME is not an absolute path")
    return os.path.join(base, "fleettrio")


def _expand(path: str) -> str:
    """Expand a leading `~`, ignoring an empty or relative `HOME`. Return `path` if the user is unknown."""
    if path.partition("/")[0] != "~" or os.path.isabs(os.environ.get("HOME", "")):
        return os.path.expanduser(path)
    import pwd

    try:
        return pwd.getpwuid(os.getuid()).pw_dir.rstrip("/") + path[1:]
    except KeyError:
        return path


class SocketAddress:
    """A context manager that yields an address for `bind` or `connect`, however long the socket's path is.

    The socket always stays in its private folder. A long path is shortened by an alias for that folder, which lasts
    only for the block: an open descriptor on Linux, and elsewhere a symlink with a random name in `/tmp`, whose sticky
    bit keeps other users from replacing it. Entering may raise `OSError`.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._path = os.fspath(path)
        self._descriptor = -1
        self._link = ""

    def __enter__(self) -> str:
        if len(os.fsencode(self._path)) <= SOCKET_PATH_LIMIT:
            return self._path
        folder, name = os.path.split(self._path)
        if os.path.isdir(_DESCRIPTORS):
            self._descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
            return f"{_DESCRIPTORS}/{self._descriptor}/{name}"
        self._link = f"/tmp/fleettrio-{os.urandom(12).hex()}"  # noqa: S108  TMPDIR may be long too
        os.symlink(folder, self._link)
        return f"{self._link}/{name}"

    def __exit__(self, *_: object) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
        if self._link:
            os.unlink(self._link)
