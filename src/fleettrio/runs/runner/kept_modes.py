"""Restore the modes of the user's private files after each step of an agent, and after each set-up and check."""

import contextlib
import os
import threading
from collections.abc import Iterator

import msgspec

from fleettrio._util.phrases import name_list
from fleettrio._util.usertext import escaped
from fleettrio.boundary.modes import Mode, read_modes, restore_modes
from fleettrio.runs.host.store import RunStore

_RECORD = "modes"
"""Outlasts a runner that is killed, whose agents go on."""
_WARNING = "an agent or a command changed permissions, which were restored: "
_LOCK = threading.Lock()
_active: list[list[Mode]] = []
"""The modes for each step that is under way. Steps that overlap share them, since one may have changed some."""


@contextlib.contextmanager
def keeping_modes(store: RunStore) -> Iterator[None]:
    if store.run().options.skip_permissions:
        yield
        return

    record = store.folder / _RECORD
    with _LOCK:
        modes = _active[0] if _active else _recorded(store) or _record(store)
        _active.append(modes)
    try:
        yield
    finally:
        with _LOCK:
            _active.pop()
            restored = restore_modes(modes)
            if not _active:  # between steps, the user's own changes stand
                record.unlink(missing_ok=True)
        if restored:
            _warn(store, restored)


def _recorded(store: RunStore) -> list[Mode]:
    with contextlib.suppress(OSError, msgspec.DecodeError):
        return msgspec.msgpack.decode((store.folder / _RECORD).read_bytes(), type=list[Mode])
    return []


def _record(store: RunStore) -> list[Mode]:
    modes = read_modes(os.environ)
    with contextlib.suppress(OSError):  # the step may be the one that frees the disk
        (store.folder / _RECORD).write_bytes(msgspec.msgpack.encode(modes))
    return modes


def _warn(store: RunStore, paths: list[str]) -> None:
    with store.editing_run() as run:
        others = [warning for warning in run.warnings if not warning.startswith(_WARNING)]
        run.warnings = [*others, _WARNING + escaped(name_list(paths))]
