"""Collect the paths that toolchains need, without believing anything that an agent can have made."""

import errno
import functools
import os
import time
from collections.abc import Callable, Iterable, Mapping

from fleettrio.boundary.credentials import known_credentials
from fleettrio.boundary.places import located, moved_and_usual, real

_SHARED = "$HOME $HOME/.local $XDG_CONFIG_HOME $XDG_DATA_HOME $XDG_STATE_HOME"
"""They hold the files of many programs, so no toolchain is one of them, or contains one."""
_WRITABLE_FOR_CLIENTS = "$CLAUDE_CONFIG_DIR"
_BINARY_PROBE = 4096
_MAX_TEXT = 2**18
_CLOCK_TICK_NS = 20_000_000
"""Two changes of a file within this time can leave the same timestamp."""

type _Version = tuple[int, int] | None


class Survey:
    """One search of the `closed` folders. It resolves each step of a path once, and remembers what it has `opened`."""

    def __init__(self, env: Mapping[str, str], closed: Iterable[str], writable: Iterable[str]) -> None:
        self.env = env
        self.opened: dict[str, None] = {}
        self._closed = _prefixes(closed)
        self._writable = _prefixes((*writable, *real(located(_WRITABLE_FOR_CLIENTS, env))))
        self._started_ns = time.time_ns()
        self._versions: dict[str, _Version] = {}
        self._resolved = {"": "/", "/": "/"}
        self._shared = _prefixes(filter(None, map(self.resolve, moved_and_usual(_SHARED, env))))
        self.home = located("$HOME", env)[0].rstrip("/")

    def is_current(self) -> bool:
        """Return whether nothing has changed that the search has looked at."""
        changes = (version[1] for version in self._versions.values() if version)
        is_settled = max(changes, default=0) < self._started_ns - _CLOCK_TICK_NS
        return is_settled and all(_version(path) == version for path, version in self._versions.items())

    def _watch(self, path: str) -> None:
        """Call this before looking at a file or into a folder. What is writable inside opens nothing."""
        if path not in self._versions and not self.is_writable(path):
            self._versions[path] = _version(path)

    def resolve(self, path: str) -> str:
        """Resolve an absolute path. Return "" if it is missing, or leads through a symlink in a writable folder."""
        if not path.startswith("/"):
            return ""
        if path not in self._resolved:
            self._resolved[path] = ""  # ends a loop of symlinks
            folder, _, name = path.rpartition("/")
            if parent := self.resolve(folder or "/"):
                self._resolved[path] = self._step(parent, name)
        return self._resolved[path]

    def _step(self, parent: str, name: str) -> str:
        if name in ("", "."):
            return parent
        if name == "..":
            return os.path.dirname(parent)
        path = f"{parent.rstrip('/')}/{name}"
        self._watch(parent)
        try:
            target = os.readlink(path)
        except OSError as error:
            return path if error.errno == errno.EINVAL else ""
        return "" if self.is_writable(parent) else self.resolve(os.path.join(parent, target))

    def open(self, path: str) -> str:
        """Open a file or a folder, unless it is more than a toolchain may need. Return it resolved, or ""."""
        found = self.resolve(path)
        if not found or self.is_shared(found):
            return ""
        if not self.is_closed(found):
            return found
        if f"{found}/".startswith(self._credentials):
            return ""
        self.opened[found] = None
        return found

    @functools.cached_property
    def _credentials(self) -> tuple[str, ...]:
        return _prefixes(known_credentials(self.env))

    def open_file(self, path: str) -> str:
        """Like `open`, but never a folder."""
        found = self.resolve(path)
        return self.open(found) if os.path.isfile(found) else ""

    def entries(self, path: str) -> list[os.DirEntry[str]]:
        if folder := self.resolve(path):
            self._watch(folder)
        return entries(folder)

    def has(self, folder: str, names: Iterable[str]) -> bool:
        """Return whether a folder has one of these entries."""
        return any(self.resolve(f"{folder}/{name}") for name in names)

    def is_program(self, path: str) -> bool:
        """Return whether a resolved path is an executable file."""
        if not os.path.isfile(path):
            return False
        self._watch(path)
        return os.access(path, os.X_OK)

    def is_closed(self, path: str) -> bool:
        """Return whether a resolved path still needs a rule."""
        return f"{path}/".startswith(self._closed) and not self.is_writable(path) and not self.is_opened(path)

    def is_opened(self, path: str) -> bool:
        while path and path not in self.opened:
            path = path.rpartition("/")[0]
        return bool(path)

    def is_writable(self, path: str) -> bool:
        return f"{path}/".startswith(self._writable)

    def is_shared(self, path: str) -> bool:
        prefix = f"{path.rstrip('/')}/"
        return any(folder.startswith(prefix) for folder in self._shared)

    def parse[T](self, path: str, parser: Callable[[str], T]) -> T:
        """Parse the text of a file. One that is missing, binary or writable inside counts as empty."""
        found = self.resolve(path)
        if self.is_writable(found) or not os.path.isfile(found):
            return parser("")
        self._watch(found)
        return parser(_text(found))

    def expand_home(self, path: str) -> str:
        return self.home + path[1:] if path.startswith("~/") else path


def entries(folder: str) -> list[os.DirEntry[str]]:
    """List a folder. One that is missing counts as empty."""
    try:
        with os.scandir(folder) as found:
            return [*found]
    except OSError:
        return []


def _version(path: str) -> _Version:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_ctime_ns


def _text(path: str) -> str:
    try:
        with open(path, "rb") as file:
            start = file.read(_BINARY_PROBE)
            data = b"" if b"\0" in start else start + file.read(_MAX_TEXT)
    except OSError:
        return ""
    return os.fsdecode(data.replace(b"\0", b""))


def _prefixes(folders: Iterable[str]) -> tuple[str, ...]:
    return (*dict.fromkeys(f"{folder.rstrip('/')}/" for folder in folders),)
