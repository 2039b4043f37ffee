"""The one rule for where a home's folders and socket are, and how to reach a socket whose path is too long.

The hook imports this module at every event, so it uses only built-in modules, and `os` only in rare cases. The
defaults are those of platformdirs, which is too slow to import here; a test compares the two.
"""

import errno
import posix
import sys

TYPE_CHECKING = False  # type checkers recognise the name, and `typing` is slow to import
if TYPE_CHECKING:
    from _socket import socket
    from collections.abc import Mapping
    from os import PathLike

CLIENT_NAME = "fleettrio-client-"
"""Part of the address of each bundled client's socket."""
LINKS_FILE = "ssh/links.json"
"""The saved ssh links, relative to the state folder."""
SOCKET_NAME = "fleettrio.sock"
SOCKET_VARIABLE = "FLEETTRIO_SOCKET"
"""Names the token socket for a client in a container or on another machine, which then needs no home."""
SOCKET_PATH_LIMIT = 100
"""The longest path that is used as a socket address, in bytes. macOS allows 103 and Linux 107."""
_DESCRIPTORS = "/proc/self/fd"
_CODEC = sys.getfilesystemencoding(), sys.getfilesystemencodeerrors()


def getenv(name: str) -> str:
    """Return a variable of `os.environ`, which stores them in `posix.environ`. It is empty if unset."""
    return posix.environ.get(name.encode(), b"").decode(*_CODEC)


def home_folders(env: Mapping[str, str]) -> tuple[str, str, str]:
    """Return the configuration, state and run folders. Raise `OSError` if they would depend on the working directory.

    They are under `FLEETTRIO_HOME` in `env`, or else in the default locations of this process's user. The run folder
    is never the platform's runtime folder, which some of a user's sessions lack (cron, ssh, containers): all sessions
    must find the same daemon.
    """
    if home := env.get("FLEETTRIO_HOME"):
        root = _expand(home)
        if not root.startswith("/"):
            raise OSError(errno.EINVAL, f"FLEETTRIO_HOME: {home!r} is a relative path; it must be absolute")
        return root, _join(root, "state"), _join(root, "run")
    state = _default_folder("XDG_STATE_HOME", "~/.local/state")
    return _default_folder("XDG_CONFIG_HOME", "~/.config"), state, _join(state, "run")


def socket_path(env: Mapping[str, str]) -> str:
    """Return the path of the socket that a client connects to. Raise `OSError` as `home_folders` does."""
    if shared := env.get(SOCKET_VARIABLE):
        if not (path := _expand(shared)).startswith("/"):
            raise OSError(errno.EINVAL, f"{SOCKET_VARIABLE}: {shared!r} is a relative path; it must be absolute")
        return path
    return _join(home_folders(env)[2], SOCKET_NAME)


def _default_folder(variable: str, linux_default: str) -> str:
    base = getenv(variable)
    if not base.startswith("/"):  # the XDG specification says to ignore a relative path
        base = _expand("~/Library/Application Support" if sys.platform == "darwin" else linux_default)
    if not base.startswith("/") and getenv(SOCKET_VARIABLE):
        base = "/nonexistent"
    if not base.startswith("/"):
        raise OSError(errno.EINVAL, "cannot find your home directory: HOME is not an absolute path")
    return _join(base, "fleettrio")


def _join(folder: str, name: str) -> str:
    return f"{folder.removesuffix('/')}/{name}"


def _expand(path: str) -> str:
    """Expand a leading `~`, ignoring an empty or relative `HOME`. Return `path` if the user is unknown."""
    user = path.partition("/")[0]
    if not user.startswith("~"):
        return path
    if user == "~" and (home := getenv("HOME")).startswith("/"):
        return home.rstrip("/") + path[1:] or "/"
    import os
    import pwd

    if user != "~":
        return os.path.expanduser(path)
    try:
        return pwd.getpwuid(os.getuid()).pw_dir.rstrip("/") + path[1:]
    except KeyError:
        return path


def connect_client(connection: socket, path: str | PathLike[str]) -> None:
    """Connect to the daemon from an address that shows this process to be the client itself.

    A relay forwards only bytes, so nothing behind one can imitate that.
    """
    name = CLIENT_NAME + posix.urandom(12).hex()
    try:
        if sys.platform == "linux":
            connection.bind(f"\0{name}")
        else:  # there are no abstract addresses
            connection.bind(file := f"/tmp/{name}")  # noqa: S108  TMPDIR may be too long
            posix.unlink(file)
    except OSError:
        pass  # a sandbox may forbid it, and most callers are identified without it
    with SocketAddress(path) as address:
        connection.connect(address)


class SocketAddress:
    """A context manager that yields an address for `bind` or `connect`, however long the socket's path is.

    The socket always stays in its private folder. A long path is shortened by an alias for that folder, which lasts
    only for the block: an open descriptor on Linux, and elsewhere a symlink with a random name in `/tmp`, whose sticky
    bit keeps other users from replacing it. Entering may raise `OSError`.
    """

    def __init__(self, path: str | PathLike[str]) -> None:
        self._path = posix.fspath(path)
        self._descriptor = -1
        self._link = ""

    def __enter__(self) -> str:
        if len(self._path.encode(*_CODEC)) <= SOCKET_PATH_LIMIT:
            return self._path
        import os

        folder, name = os.path.split(self._path)
        if os.path.isdir(_DESCRIPTORS):
            self._descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
            return f"{_DESCRIPTORS}/{self._descriptor}/{name}"
        self._link = f"/tmp/fleettrio-{os.urandom(12).hex()}"  # noqa: S108  TMPDIR may be long too
        os.symlink(folder, self._link)
        return f"{self._link}/{name}"

    def __exit__(self, *_: object) -> None:
        if self._descriptor >= 0:
            posix.close(self._descriptor)
        if self._link:
            posix.unlink(self._link)
