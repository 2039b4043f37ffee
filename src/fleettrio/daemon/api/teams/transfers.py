"""The packs that are being sent to this host or fetched from it. They are temporary, and no restart keeps them."""

from __future__ import annotations

import contextlib
import dataclasses
import secrets
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Generic, TypeVar

import trio

from fleettrio.daemon.api.server.host_calls import Origin
from fleettrio.daemon.api.server.jsonrpc import CallError
from fleettrio.errors import FAILED

__all__ = ("CALL_S", "Transfer", "Transfers", "disk_errors")

T = TypeVar("T")

CALL_S = 20.0
"""How long a caller waits before it asks again for a step that may be slow."""
IDLE_S = 600.0
MAX_OPEN = 8
"""The limit for each host. Its oldest transfer gives way."""


@dataclasses.dataclass(slots=True)
class Transfer(Generic[T]):
    """One pack. `state` belongs to the methods that use it."""

    file: Path
    state: T
    used_at: float
    lock: trio.Lock = dataclasses.field(default_factory=trio.Lock)


class Transfers(Generic[T]):
    """Keeps each transfer for the caller that began it."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._open: dict[tuple[Origin, str], Transfer[T]] = {}
        shutil.rmtree(folder, ignore_errors=True)

    def begin(self, origin: Origin, name: str, state: T) -> Transfer[T]:
        """Return the transfer with this name, which is new unless the call is a repeat."""
        now = trio.current_time()
        if (origin, name) not in self._open:
            own = [key for key in self._open if key[0].host == origin.host]
            idle = [key for key, each in self._open.items() if now - each.used_at > IDLE_S]
            for key in {*idle, *own[: 1 - MAX_OPEN]}:
                self._open.pop(key).file.unlink(missing_ok=True)
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._open[origin, name] = Transfer(self._folder / secrets.token_hex(8), state, now)
        return self.get(origin, name)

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
