"""A checkout's own folder in `/tmp`. It is there because the path of a socket may have only 107 bytes."""

import contextlib
import hashlib
import os
import stat
from pathlib import Path

from fleettrio._util.files import remove_tree
from fleettrio.boundary.places import TMP
from fleettrio.errors import ConfigError


def scratch_of(checkout: Path) -> str:
    digest = hashlib.sha256(bytes(checkout.resolve())).hexdigest()[:12]
    return f"{os.path.realpath(TMP)}/fleettrio-{os.getuid()}-{digest}"


def make_scratch(folder: str) -> None:
    """Raises `ConfigError` if another user or an agent has taken its name."""
    with contextlib.suppress(FileExistsError):
        os.mkdir(folder, 0o700)
    status = os.lstat(folder)
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.getuid():
        raise ConfigError([f"{folder} is not a folder of yours; remove it"])


def remove_scratch(folder: str) -> None:
    if os.path.isdir(folder) and not os.path.islink(folder):
        remove_tree(Path(folder))
