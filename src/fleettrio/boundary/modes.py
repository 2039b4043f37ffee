"""Undo `chmod` on the home folder and on known credentials, which Landlock cannot prevent."""

import contextlib
import os
import stat
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from fleettrio.boundary.credentials import known_credentials
from fleettrio.boundary.places import located, real

_CREDENTIAL_FILES = "$HOME/.netrc $HOME/.npmrc $HOME/.pgpass $HOME/.my.cnf"


class Mode(NamedTuple):
    """The permissions of a file. `inode` tells whether it has been replaced."""

    path: bytes
    inode: int
    bits: int


def read_modes(env: Mapping[str, str]) -> list[Mode]:
    """Return the modes of those places, and of what lies directly in them. A folder precedes its entries."""
    modes = []
    for path in (*real(located(f"$HOME {_CREDENTIAL_FILES}", env)), *_with_entries(known_credentials(env))):
        with contextlib.suppress(OSError):
            status = os.lstat(path)
            if stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode):
                modes.append(Mode(os.fsencode(path), status.st_ino, stat.S_IMODE(status.st_mode)))
    return modes


def _with_entries(places: tuple[str, ...]) -> Iterator[str]:
    for place in places:
        yield place
        with contextlib.suppress(OSError):
            yield from (os.path.join(place, name) for name in os.listdir(place))


def restore_modes(modes: list[Mode]) -> list[str]:
    """Give the owner its earlier rights, and take new ones from others. Return the paths that needed that.

    Rights that others have lost stay lost, because the user may have removed them meanwhile.
    """
    restored = []
    for mode in modes:
        with contextlib.suppress(OSError):
            status = os.lstat(mode.path)
            now = stat.S_IMODE(status.st_mode)
            wanted = mode.bits & (stat.S_IRWXU | now)
            if status.st_ino == mode.inode and not stat.S_ISLNK(status.st_mode) and wanted != now:
                os.chmod(mode.path, wanted)
                restored.append(os.fsdecode(mode.path))
    return restored
