"""Remember the random key of an unfinished `send --each`, so that the same command continues that batch.

A file in the state folder has the key, and a second one the hash of the input. If they cannot be used, as in a sandbox,
each command starts a new batch.
"""

import contextlib
import hashlib
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from fleettrio.cli.common.output import note
from fleettrio.config.paths import resolve_paths


def new_key() -> str:
    key = os.urandom(6).hex()
    note(f"to collect these results again later, add --key {key}")
    return key


def key_for_file(path: str, sender: str, to: Sequence[str], open_tasks: Callable[[str], Sequence[object]]) -> str:
    """Return the key for a file of tasks. An edited file continues its earlier batch only if that has open tasks."""
    name = hashlib.blake2b(os.fsencode("\0".join([sender, *to, os.path.realpath(path)])), digest_size=16).hexdigest()
    saved = _folder() / name
    with open(path, "rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    key = _read(saved)
    if key and (_read(saved.with_suffix(".sha256")) in ("", digest) or open_tasks(key)):
        note(f"continuing the batch with the key {key}; to start a new one, pass another --key")
    else:
        if key:
            note(f"the file has changed, and its earlier batch ({key}) has finished, so this is a new one")
        key = new_key()
    with contextlib.suppress(OSError):
        saved.parent.mkdir(mode=0o700, exist_ok=True)
        saved.write_text(key, "ascii")
        saved.with_suffix(".sha256").write_text(digest, "ascii")
    return key


def forget_batch(key: str) -> None:
    """Let the command that started the batch with this key start a new one."""
    with contextlib.suppress(OSError):
        for saved in _folder().iterdir():
            if _read(saved) == key:
                saved.unlink()
                saved.with_suffix(".sha256").unlink(missing_ok=True)


def _folder() -> Path:
    return resolve_paths(os.environ).state_dir / "batches"


def _read(file: Path) -> str:
    with contextlib.suppress(OSError, ValueError):
        return file.read_text("ascii")
    return ""
