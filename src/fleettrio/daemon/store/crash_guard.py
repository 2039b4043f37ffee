"""Detect poison messages and crash loops by recording in-flight deliveries in a file that survives a crash.

    (none) ──begin──► in flight ──done──► (none)
                          └──process crashes──► one crash ──crashes again──► two crashes: suspected poison

Invariants:
1. A digest of each delivery's header is recorded before the delivery is parsed. This costs one small write per batch
   and no fsync: written data survives a process crash, and a power cut is not caused by a message.
2. A delivery that was in flight during one crash is then processed alone, while all other consumers wait, so that
   another crash identifies it. After two crashes it is dead-lettered. After three it is not even parsed to notify its
   sender.
3. After three crashes within a minute that implicate no message, the daemon starts in *safe mode* until the operator
   clears it. A clean shutdown does not count as a crash.
"""

import contextlib
import hashlib
import os
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path

import msgspec
import trio

from fleettrio.daemon.store.lock import open_store_file
from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.identity.private_files import write_private
from fleettrio.ids import WallMs

SLOTS = 6
"""One slot per consumer: messages and control, for both the fleet and the coordinator, then the bridge and the roster.

New slots go at the end. An earlier release ignores them, and those that its shorter file lacks are read as empty.
"""
BRIDGE_SLOT, ROSTER_SLOT = 4, 5
MAX_IN_FLIGHT = 256
CRASH_WINDOW_MS = 60_000
MAX_SUSPECTS = 256
"""Number of most recent suspects to remember."""
_DIGEST_BYTES = 16
_SLOT_BYTES = 2 + MAX_IN_FLIGHT * _DIGEST_BYTES
_RUNNING, _STOPPED = b"R", b"."


def header_digest(header: bytes | None) -> bytes:
    """Return the digest that identifies a delivery. The header is not parsed, so it may be malformed."""
    return hashlib.blake2b(header or b"", digest_size=_DIGEST_BYTES).digest()


class _CrashHistory(msgspec.Struct):
    """The contents of the `.deaths` file."""

    found: dict[str, int] = {}
    """Number of crashes during which each delivery was in flight, by hex digest."""
    at: list[int] = []
    """Times of recent crashes that implicated no message."""
    safe: str = ""
    """The reason for safe mode, or "" if it is off."""


class InFlightSlot:
    """The region of the `.in-hand` file in which one consumer records its current batch."""

    def __init__(self, file: int, number: int) -> None:
        self._file = file
        self._offset = len(_RUNNING) + number * _SLOT_BYTES
        self.lock = trio.Lock()
        """Held while the slot is in use, if there are suspects. Those arise only at start-up."""

    def begin(self, digests: Sequence[bytes]) -> None:
        """Record up to `MAX_IN_FLIGHT` deliveries as in flight."""
        os.pwrite(self._file, len(digests).to_bytes(2, "big") + b"".join(digests), self._offset)

    def done(self) -> None:
        """Record that the batch is no longer in flight."""
        os.pwrite(self._file, b"\0\0", self._offset)


class CrashGuard:
    """The crash history and in-flight slots of a store. Create one with `open_crash_guard`."""

    def __init__(self, file: int, path: Path, history: _CrashHistory) -> None:
        self._path = path
        self._history = history
        self.slots = tuple(InFlightSlot(file, number) for number in range(SLOTS))

    @property
    def safe_mode_reason(self) -> str:
        """Why the daemon must run in safe mode, or "" if it need not."""
        return self._history.safe

    @property
    def has_suspects(self) -> bool:
        return bool(self._history.found)

    def crash_count(self, digest: bytes) -> int:
        """Return the number of crashes during which this delivery was in flight."""
        return self._history.found.get(digest.hex(), 0)

    @contextlib.asynccontextmanager
    async def alone(self) -> AsyncIterator[None]:
        """Wait until no delivery is in flight, and keep all other consumers waiting during the block."""
        async with contextlib.AsyncExitStack() as stack:
            for slot in self.slots:
                await stack.enter_async_context(slot.lock)
            yield

    def clear_suspect(self, digest: bytes) -> None:
        """Stop suspecting a delivery that was processed alone without a crash."""
        if self._history.found.pop(digest.hex(), 0):
            self._write()

    def leave_safe_mode(self) -> None:
        """Leave safe mode at the operator's request."""
        self._history.safe, self._history.at = "", []
        self._write()

    def record_crash(self, digests: Sequence[bytes], now: WallMs, limit: int) -> None:
        """Record that the previous process crashed with `digests` in flight.

        `limit` unexplained crashes within a minute turn on safe mode. A limit of 0 disables this.
        """
        history = self._history
        for digest in dict.fromkeys(digests):
            history.found[digest.hex()] = history.found.pop(digest.hex(), 0) + 1
        history.found = dict(list(history.found.items())[-MAX_SUSPECTS:])
        if any(self.crash_count(digest) > 1 for digest in digests):
            history.at = []
        else:
            history.at = [*(at for at in history.at if 0 <= now - at < CRASH_WINDOW_MS), now]
        if limit and len(history.at) >= limit:
            history.safe = f"the daemon crashed {len(history.at)} times within a minute"
        self._write()

    def _write(self) -> None:
        with contextlib.suppress(ConfigError, OSError):  # best effort: a full disk only loses history
            write_private(self._path, msgspec.json.encode(self._history), replace=True)


@contextlib.contextmanager
def open_crash_guard(store: Path, now: WallMs, limit: int) -> Iterator[CrashGuard]:
    """Record any crash of the previous process, and track this process until the block exits.

    The caller must hold the store's lock. `limit` is passed to `CrashGuard.record_crash`. Leaving the block counts as a
    clean shutdown unless an unexpected exception caused it. Raise `StoreError` if the file cannot be opened.
    """
    slots_path, history_path = store.with_name(f"{store.name}.in-hand"), store.with_name(f"{store.name}.deaths")
    file = open_store_file(slots_path)
    try:
        previous = os.pread(file, len(_RUNNING) + SLOTS * _SLOT_BYTES, 0)
        guard = CrashGuard(file, history_path, _read(history_path))
        if previous[:1] == _RUNNING:
            guard.record_crash(_parse_digests(previous), now, limit)
        os.pwrite(file, _RUNNING + bytes(SLOTS * _SLOT_BYTES), 0)
        try:
            yield guard
        except BaseException as error:
            if not _is_clean_exit(error):
                raise
            os.pwrite(file, _STOPPED, 0)
            raise
        os.pwrite(file, _STOPPED, 0)
    finally:
        os.close(file)


def _is_clean_exit(error: BaseException) -> bool:
    """Return whether `error` is an expected way to exit: a reported error, cancellation or Ctrl-C."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_clean_exit, error.exceptions))
    return isinstance(error, trio.Cancelled | FleetTrioError | KeyboardInterrupt)


def _read(path: Path) -> _CrashHistory:
    """Load the crash history. A missing or corrupt file counts as empty, so that it never prevents start-up."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=_CrashHistory)
    except OSError, msgspec.MsgspecError:
        return _CrashHistory()


def _parse_digests(previous: bytes) -> list[bytes]:
    digests = []
    for number in range(SLOTS):
        begin = len(_RUNNING) + number * _SLOT_BYTES
        count = min(int.from_bytes(previous[begin : begin + 2], "big"), MAX_IN_FLIGHT)
        rest = previous[begin + 2 : begin + 2 + count * _DIGEST_BYTES]
        digests += [rest[i : i + _DIGEST_BYTES] for i in range(0, len(rest), _DIGEST_BYTES)]
    return digests
