"""The packs that are being sent to this host or fetched from it. They are temporary, and no restart keeps them."""

import contextlib
import dataclasses
import os
import secrets
import shutil
from collections.abc import Iterator
from pathlib import Path

import trio

from fleettrio.daemon.socket.host_calls import Origin
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.errors import FAILED

CALL_S = 20.0
"""How long a caller waits before it asks again for a step that may be slow."""
IDLE_S = 600.0
STALLED_S = 60.0
MAX_OPEN = 8
"""The limit on each host's packs. A stalled one gives way, and otherwise the new transfer has to wait."""
MAX_KNOWN = 256
"""The limit on each host's transfers without a pack, which are kept so that a call can be repeated."""


@dataclasses.dataclass(slots=True)
class Transfer[T]:
    """One pack. `state` belongs to the methods that use it."""

    file: Path
    state: T
    used_at: float
    lock: trio.Lock = dataclasses.field(default_factory=trio.Lock)

    @property
    def has_pack(self) -> bool:
        return self.lock.locked() or self.file.exists()

    def write(self, offset: int, data: bytes) -> None:
        with open(os.open(self.file, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            file.seek(offset)
            file.write(data)

    def read(self, offset: int, length: int) -> bytes:
        with self.file.open("rb") as file:
            file.seek(offset)
            return file.read(length)


class Transfers[T]:
    """Keeps each transfer for the caller that began it."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._open: dict[tuple[Origin, str], Transfer[T]] = {}
        shutil.rmtree(folder, ignore_errors=True)

    def begin(self, origin: Origin, name: str, state: T) -> Transfer[T]:
        """Return the transfer with this name, which is new unless the call is a repeat."""
        now = trio.current_time()
        if (origin, name) not in self._open:
            self._make_room(origin.host, now)
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._open[origin, name] = Transfer(self._folder / secrets.token_hex(8), state, now)
        return self.get(origin, name)

    def _make_room(self, host: str, now: float) -> None:
        ages = {key: 0.0 if each.lock.locked() else now - each.used_at for key, each in self._open.items()}
        own = sorted((key for key in ages if key[0].host == host), key=ages.__getitem__)
        surplus = [key for key in own if self._open[key].has_pack][MAX_OPEN - 1 :]
        if any(ages[key] < STALLED_S for key in surplus):
            raise CallError(FAILED, "busy", f"{host} already has {MAX_OPEN} transfers here", "try again in a moment")
        surplus += [key for key in own if not self._open[key].has_pack][MAX_KNOWN - 1 :]
        for key in {*surplus, *(key for key, age in ages.items() if age > IDLE_S)}:
            self._open.pop(key).file.unlink(missing_ok=True)

    def get(self, origin: Origin, name: str) -> Transfer[T]:
        if (transfer := self._open.get((origin, name))) is None:
            text = "the transfer has ended, perhaps because the other host's daemon restarted"
            raise CallError(FAILED, "no-such-transfer", text, "run the command again")
        transfer.used_at = trio.current_time()
        return transfer


@contextlib.contextmanager
def disk_errors(host: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        text = f"{host} cannot use its state folder: {error.strerror}"
        raise CallError(FAILED, "disk", text, f"free some disk space on {host}") from None
