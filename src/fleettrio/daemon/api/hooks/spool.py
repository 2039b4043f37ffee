"""Read the events that `fleettrio-hook` saved because the daemon was down or too slow to answer.

Each is a file `STAMP.HARNESS` with the hook's input; STAMP is the monotonic time in nanoseconds. The file `sessions`
lists the sessions of attached agents, so that the hook saves nothing from the user's other sessions. `GID.handed` has
the messages that an agent's harness was given, and that a later event of it may yet confirm.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from fleettrio._util.observe import get_logger
from fleettrio.errors import FleetTrioError
from fleettrio.identity.private_files import make_private_folder, write_private
from fleettrio.ids import Gid, MsgId
from fleettrio.schema import Hook
from fleettrio.transports.durable_files import save_record

__all__ = ("Handed", "Spool")

_NAME = re.compile(r"(\d{20})\.([\w-]+)")

log = get_logger("hooks")


class Handed(msgspec.Struct, frozen=True):
    """The messages that hooks of `turn` returned, and those in queued prompts, as of the hook that started at `at`."""

    turn: str
    returned: tuple[MsgId, ...]
    queued: tuple[MsgId, ...]
    at: float


class Spool:
    """The directory of saved hook events. `is_stored` tells whether the store has all that was applied so far."""

    def __init__(self, folder: Path, is_stored: Callable[[], bool] = lambda: True) -> None:
        self._is_stored = is_stored
        self._applied: set[str] = set()
        self._handed: set[Gid] = set()
        self._folder = folder
        self._sessions: set[str] | None = None

    def watch(self, sessions: set[str]) -> None:
        """Publish the sessions whose events are to be saved."""
        if sessions == self._sessions and os.path.exists(self._folder / "sessions"):
            return
        self._sessions = sessions
        try:
            make_private_folder(self._folder)
            write_private(self._folder / "sessions", "\n".join(sessions).encode(), replace=True)
        except (OSError, FleetTrioError) as error:
            log.warning("cannot write the hook spool", reason=str(error))

    def drain(self) -> Iterator[Hook]:
        """Yield the saved events, oldest first. Each is deleted once it is processed and its results are stored."""
        names: list[str] = []
        with contextlib.suppress(OSError):
            names = sorted(os.listdir(self._folder))
        for match in filter(None, map(_NAME.fullmatch, names)):
            path = self._folder / match[0]
            with contextlib.suppress(OSError):
                if match[0] not in self._applied:
                    yield Hook(match[2], path.read_bytes(), f"STAMP={match[1]}".encode())
                    self._applied.add(match[0])
                if self._is_stored():
                    path.unlink()
                    self._applied.remove(match[0])

    def save_handed(self, gid: Gid, handed: Handed | None) -> None:
        """Keep an agent's unconfirmed messages for the next daemon, or forget them."""
        if not handed and gid not in self._handed:
            return
        path = self._folder / f"{gid}.handed"
        with contextlib.suppress(OSError):
            if handed:
                self._handed.add(gid)
                save_record(path, msgspec.json.encode(handed))
            else:
                path.unlink(missing_ok=True)
                self._handed.remove(gid)

    def load_handed(self, gid: Gid) -> Handed | None:
        """Return what the previous daemon saved."""
        self._handed.add(gid)
        try:
            return msgspec.json.decode((self._folder / f"{gid}.handed").read_bytes(), type=Handed)
        except (OSError, msgspec.DecodeError):
            return None
