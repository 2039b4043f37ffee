"""Limit the files that the MCP tools may attach, because their process often runs outside the agent's sandbox.

Invariants:
1. A file is below the working directory, or in a folder that the same MCP server saved files to.
2. No symlink is followed in any part of its path.
3. It is not in one of fleettrio's folders, except in the worktree of a spawned agent that works there. Folders are
   compared by inode, which covers other spellings and mounts of the same folder.
4. It is not a likely secret (see `likely_secrets`).
"""

import contextlib
import errno
import os
import shlex
import stat
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import IO

from fleettrio._util.nofollow import NotRegularFile, open_folders, open_regular
from fleettrio._util.transfers import FileError
from fleettrio.attachments.reading import Source, check_regular, read_error
from fleettrio.config.paths import Paths
from fleettrio.git.likely_secrets import OVERLAP, by_content, own_tokens, secret_error
from fleettrio.git.secret_files import worktree_secret

_COPY = "copy the file into your working directory, and attach the copy; if it may hold a secret, ask the user first"


class _Screened(Source):
    """A file whose pieces are checked as they are read, so that the bytes that are checked are those that are sent."""

    def __init__(self, file: IO[bytes], path: str, tokens: Collection[bytes]) -> None:
        super().__init__(file, path)
        self._tokens = tokens
        self._tail = b""

    def read(self, offset: int) -> bytes:
        data = super().read(offset)
        if why := by_content(self._tail + data, self._tokens):
            raise _secret(self.path, why)
        self._tail = data[-OVERLAP:]
        return data


class Confinement:
    """Opens files for an agent that works in `cwd`. The paths of its download folders start with `downloads`."""

    def __init__(self, cwd: str, home: Paths, downloads: Path) -> None:
        self._cwd = Path(cwd)
        self._downloads = downloads
        self._worktrees = home.state_dir.resolve() / "worktrees"
        self._private = (home.config_dir, home.state_dir, home.run_dir, home.keys_dir)
        self._tokens = own_tokens(home)

    def open(self, given: str, opened: contextlib.ExitStack) -> Source:
        """Open the file at the absolute or relative path `given`. Raise `FileError` if it may not be attached."""
        path = Path(os.path.normpath(self._known_cwd() / given))
        if not (path.is_relative_to(self._cwd) or self._is_download(path)):
            raise _refusal(given, f"it is outside the working directory {self._cwd}", _COPY)
        with _explained(given, path):
            descriptor = open_regular(path.name or ".", self._enter(path.parent, given, opened), opened)
            if why := worktree_secret(path, path.relative_to(path.parent if self._is_download(path) else self._cwd)):
                raise _secret(given, why)
            return _Screened(opened.enter_context(open(descriptor, "rb", 0, closefd=False)), given, self._tokens)

    def directory(self) -> Path:
        """Return the working directory. Raise `FileError` if nothing in it may be attached."""
        with _explained(".", self._known_cwd()), contextlib.ExitStack() as opened:
            self._enter(self._cwd, ".", opened)
        return self._cwd

    def _known_cwd(self) -> Path:
        if not self._cwd.is_absolute():
            text = "cannot attach files: the working directory is unknown or was deleted; nothing was sent"
            raise FileError(text, reason="file-not-allowed", hint="ask the user to restart this session")
        return self._cwd

    def _is_download(self, path: Path) -> bool:
        return path.parent.parent == self._downloads.parent and path.parent.name.startswith(self._downloads.name)

    def _enter(self, folder: Path, given: str, opened: contextlib.ExitStack) -> int:
        """Open `folder`, and check that it is not private."""
        descriptors = open_folders("/", folder.parts[1:], opened)
        is_own_worktree = self._worktrees in self._cwd.parents and folder.is_relative_to(self._cwd)
        checked = descriptors[len(self._worktrees.parts) :] if is_own_worktree else descriptors
        private = [path.stat() for path in self._private if path.exists()]
        if any(os.path.samestat(os.fstat(descriptor), each) for descriptor in checked for each in private):
            raise _refusal(given, "it is in one of fleettrio's own folders", "attach only files of your own work")
        return descriptors[-1]


@contextlib.contextmanager
def _explained(given: str, path: Path) -> Iterator[None]:
    """Convert a failure to open `path` to a `FileError`."""
    try:
        yield
    except NotRegularFile as problem:
        if not stat.S_ISLNK(problem.found.st_mode):
            check_regular(problem.found, given)
        raise _linked(given) from None
    except OSError as problem:
        has_link = problem.errno in (errno.ELOOP, errno.ENOTDIR) and os.path.realpath(path) != str(path)
        raise _linked(given) if has_link else read_error(given, problem) from None
    except ValueError as problem:
        raise read_error(given, problem) from None


def _secret(given: str, why: str) -> FileError:
    return secret_error(repr(given), why, f"--attach {shlex.quote(given)}", "send the message without it")


def _linked(given: str) -> FileError:
    return _refusal(given, "its path contains a symlink", f"give the real path, or {_COPY}")


def _refusal(given: str, why: str, hint: str) -> FileError:
    return FileError(f"cannot attach {given!r}: {why}; nothing was sent", reason="file-not-allowed", hint=hint)
