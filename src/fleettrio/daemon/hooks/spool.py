"""Read the events that `fleettrio-hook` saved because the daemon was down or too slow to answer.

Each is a file `STAMP.HARNESS` with the hook's input; STAMP is the monotonic time in nanoseconds. The file `sessions`
lists the sessions of attached agents, so that the hook saves nothing from the user's other sessions. `GID.handed` has
the messages that an agent's harness was given, and that a later event of it may yet confirm.

`unstored` has the events that the daemon applied while its store was failing, each after a line `STAMP.HARNESS SIZE`.
Its space is reserved in advance, because the usual cause is a full disk.
"""

import contextlib
import errno
import math
import os
import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from fleettrio._util.observe import get_logger
from fleettrio.errors import FleetTrioError
from fleettrio.identity.private_files import make_private_folder, write_private
from fleettrio.ids import Gid, MsgId
from fleettrio.integrations.hook import SPOOL_LIMIT
from fleettrio.schema import Hook
from fleettrio.transports.durable_files import reserve_space, save_record

_NAME = re.compile(r"(\d{20})\.([\w-]+)")
_UNSTORED = "unstored"
RESERVED_BYTES = 4 * 1024 * 1024
MAX_UNSTORED_BYTES = 256 * 1024 * 1024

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
        self._inherited = _read_unstored(folder / _UNSTORED)
        """The events that an earlier daemon could not store."""
        self._has_unstored = bool(self._inherited)
        self._is_full = False
        self._held: set[str] = set()
        self.overflowed_at = -math.inf
        """The latest monotonic time at which a hook may have found no room for its event."""

    def watch(self, sessions: set[str]) -> None:
        """Publish the sessions whose events are to be saved."""
        if sessions == self._sessions and os.path.exists(self._folder / "sessions"):
            return
        self._sessions = sessions
        try:
            make_private_folder(self._folder)
            write_private(self._folder / "sessions", "\n".join(sessions).encode(), replace=True)
            if sessions and not self._has_unstored:
                self._clear_unstored()
        except (OSError, FleetTrioError) as error:
            log.warning("cannot write the hook spool", reason=str(error))

    def drain(self) -> Iterator[Hook]:
        """Yield the saved events, oldest first. Each is deleted once it is processed and its results are stored."""
        names: list[str] = []
        with contextlib.suppress(OSError):
            names = os.listdir(self._folder)
        if sum(name[0].isdigit() for name in names) >= SPOOL_LIMIT:
            self.overflowed_at = time.monotonic()
        for match in filter(None, map(_NAME.fullmatch, sorted({*names, *self._inherited} - self._held))):
            path = self._folder / match[0]
            with contextlib.suppress(OSError):
                if match[0] in self._inherited:
                    yield Hook(match[2], self._inherited.pop(match[0]), f"STAMP={match[1]}".encode())
                    self._applied.add(match[0])
                elif match[0] not in self._applied:
                    yield Hook(match[2], path.read_bytes(), f"STAMP={match[1]}".encode())
                    self._applied.add(match[0])
                if self._is_stored() and match[0] not in self._held:
                    path.unlink(missing_ok=True)
                    self._applied.remove(match[0])
        if self._has_unstored and self._is_stored():
            with contextlib.suppress(OSError):
                self._clear_unstored()

    def hold(self, hook: Hook, stamp: int) -> None:
        """Save an event that this daemon will apply later, in case it dies first."""
        name = f"{stamp:020}.{hook.harness}"
        self._held.add(name)
        with contextlib.suppress(OSError, FleetTrioError):
            write_private(self._folder / name, hook.input, replace=True)

    def release(self, hook: Hook, stamp: int) -> None:
        """Let `drain` delete a held event, which has been applied."""
        name = f"{stamp:020}.{hook.harness}"
        self._held.discard(name)
        self._applied.add(name)

    def keep_if_unstored(self, hook: Hook, at: float) -> None:
        """Save an applied event for the next daemon. Once one does not fit, later ones could mislead, so none is."""
        if self._is_full or self._is_stored():
            return
        self._has_unstored = True
        try:
            with open(self._folder / _UNSTORED, "ab", opener=_open_private) as file:
                if file.tell() >= MAX_UNSTORED_BYTES:
                    raise OSError(errno.EFBIG, os.strerror(errno.EFBIG))
                file.write(f"{round(at * 1e9):020}.{hook.harness} {len(hook.input)}\n".encode() + hook.input)
        except OSError as error:
            self._is_full = True
            log.warning("cannot write the hook spool", reason=str(error))

    def _clear_unstored(self) -> None:
        with open(self._folder / _UNSTORED, "wb", opener=_open_private) as file:
            reserve_space(file.fileno(), RESERVED_BYTES)
        self._has_unstored = self._is_full = False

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
        except OSError, msgspec.DecodeError:
            return None


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW, 0o600)


def _read_unstored(path: Path) -> dict[str, bytes]:
    """Return the complete events, by name."""
    events: dict[str, bytes] = {}
    with contextlib.suppress(OSError, ValueError), open(path, "rb") as file:
        while header := file.readline():
            name, size = header.decode().split()
            if len(data := file.read(min(int(size), path.stat().st_size))) == int(size):
                events[name] = data
    return events
