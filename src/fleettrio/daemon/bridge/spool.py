"""Write outgoing parcels, and follow them until `fleettrio-bridge` has pushed or exported them.

Invariants:
1. A parcel is confirmed only after it and its folder have been flushed to the disk.
2. Sequence numbers only increase: they start above the clock and above every parcel on the disk.
3. Receipts and control messages may use twice the limits, so that a spool full of messages does not block them.
   Chunks of attachments are counted separately.
4. A message with an outbox row is sent even after it has expired. The recipient refuses it, which gives the sender a
   definite outcome. Other parcels are deleted when they expire, and a directory when a newer one is spooled.
5. A cancelled message is deleted if it is still here, or it would be delivered just ahead of its recall. The recall is
   still sent, because the courier may have pushed the message already. A chunk names only its trace, so the chunks
   of that trace are deleted too, unless it has another message here. The recipient requests any that it still needs.

Every method blocks.
"""

import contextlib
import re
from collections.abc import Iterable, Sequence

import msgspec

from fleettrio._util.files import list_messages, read_regular, sync_folder
from fleettrio.bridge.amq.message import Header, parse_message
from fleettrio.bridge.amq.names import CHUNK_SUFFIX
from fleettrio.bridge.amq.parcel import MAX_PARCEL_BYTES, Parcel, format_parcel, is_expired
from fleettrio.bridge.amq.root import FLEET_HANDLE, TRANSPORT_ACCEPTED, Root
from fleettrio.bridge.amq.spool import WIRES, enqueue, read_destination, transfer_id
from fleettrio.core.model.events import Backlog, Spooled
from fleettrio.core.model.rows import BridgeStage, Key, SentRow
from fleettrio.daemon.fleet.publish import Signed
from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import HostId, WallMs
from fleettrio.wire.bodies import Question
from fleettrio.wire.kinds import MESSAGE_KINDS, Kind

MAX_PARCELS, MAX_BYTES = 10_000, 64 * 1024 * 1024
"""The limits on the unsent parcels for one host."""
RETENTION_MS = 14 * 24 * 60 * 60 * 1000
_FILE_NAME = re.compile(rf"([0-9]{{20}})-(.{{36}})(?:{CHUNK_SUFFIX})?\.md")

Stages = list[tuple[Key, BridgeStage | None]]


def is_full(backlog: Backlog, kind: str) -> bool:
    """Return whether a host with this backlog has no room for a parcel of `kind` (invariant 3)."""
    if kind == Kind.CHUNK:
        return backlog.chunk_count >= MAX_PARCELS or backlog.chunk_bytes >= MAX_BYTES
    count, size = backlog.count - backlog.chunk_count, backlog.bytes - backlog.chunk_bytes
    factor = 1 if kind in MESSAGE_KINDS else 2
    return count >= factor * MAX_PARCELS or size >= factor * MAX_BYTES


class _Unsent(msgspec.Struct, frozen=True):
    header: Header
    host: HostId
    size: int
    keys: Sequence[Key]

    @property
    def is_chunk(self) -> bool:
        return self.header.subject == Kind.CHUNK

    @property
    def trace(self) -> tuple[HostId, str]:
        return self.host, self.header.thread


class Spool:
    """The outgoing spool of the host `me`."""

    def __init__(self, root: Root, me: HostId) -> None:
        self._root = root
        self._me = me
        self._outbox = root.outbox(FLEET_HANDLE)
        self._new, self._sent = self._outbox / "new", self._outbox / "sent"
        self.folders = (self._outbox / "tmp", self._new, self._sent)
        self._sequence = 0
        self._unsent: dict[str, _Unsent] = {}
        """The parcels in `new`, by file name, oldest first."""
        self.backlog: dict[HostId, Backlog] = {}

    def restore(self, rows: Iterable[SentRow]) -> Stages:
        """Read what earlier processes spooled, and return the stages of the parcels that belong to `rows`."""
        keys: dict[str, dict[HostId, list[Key]]] = {}
        for row in rows:
            keys.setdefault(row.msg_id, {}).setdefault(row.to_host, []).append(row.key)
        stages: Stages = []
        for folder in (self._new, self._sent):  # in the order in which the courier may be moving them
            for match in filter(None, map(_FILE_NAME.fullmatch, list_messages(folder))):
                name, sequence, msg_id = match.group(0, 1, 2)
                self._sequence = max(self._sequence, int(sequence))
                if name in self._unsent or (folder == self._sent and msg_id not in keys):
                    continue
                try:
                    host = HostId(read_destination(folder / name).partition("/")[0])
                    data = read_regular(folder / name, MAX_PARCEL_BYTES)
                    parcel = _Unsent(parse_message(data)[0], host, len(data), keys.get(msg_id, {}).get(host, ()))
                except OSError, MalformedEnvelope:
                    continue  # moved meanwhile, or damaged, which `fleettrio-bridge` reports
                self._add(name, parcel)  # `refresh` removes it again if it is in `sent`
                stages += [(key, BridgeStage.SPOOLED) for key in parcel.keys]
        return stages

    def write(self, batch: Sequence[Signed], now: WallMs) -> list[Spooled]:
        """Spool a batch and return a result for each message."""
        results = [self._write(signed, now) for signed in batch]
        try:
            sync_folder(self._new)
        except OSError as error:  # the courier can see the parcels, but they may not survive a power failure
            return [Spooled(r.id, "outcome-unknown", str(error), r.leaf) if r.leaf else r for r in results]
        for signed, result in zip(batch, results, strict=True):
            if signed.publish.envelope.kind == Kind.RECALL and result.result == "confirmed":
                self._delete_cancelled(Question.from_bytes(signed.publish.body), now)
        return results

    def _delete_cancelled(self, recall: Question, now: WallMs) -> None:
        cancelled = {(item.msg_id, item.gid) for item in recall.items if item.expires_at > now}
        obsolete, ended, continued = [], set(), set()
        for name, parcel in self._unsent.items():
            if parcel.header.subject != Kind.BROADCAST and not cancelled.isdisjoint(parcel.keys):
                obsolete.append(name)
                ended.add(parcel.trace)
            elif parcel.keys:
                continued.add(parcel.trace)
        ended -= continued
        obsolete += [name for name, parcel in self._unsent.items() if parcel.is_chunk and parcel.trace in ended]
        for name in obsolete:
            with contextlib.suppress(OSError):
                self._delete(name)

    def _delete(self, name: str) -> None:
        (self._new / name).unlink(missing_ok=True)
        (self._new / name).with_suffix(".dest").unlink(missing_ok=True)

    def _write(self, signed: Signed, now: WallMs) -> Spooled:
        publish = signed.publish
        envelope, host = publish.envelope, publish.bridge_to
        if is_full(self.backlog.get(host, Backlog()), envelope.kind):
            return Spooled(publish.id, "bridge-full", f"the limit is {MAX_PARCELS:,} parcels or {MAX_BYTES >> 20} MiB")
        self._sequence = max(self._sequence + 1, now * 1_000_000)
        header, data = format_parcel(
            Parcel(signed.header, signed.sig, signed.proof, signed.body),
            f"{self._sequence:020}-{envelope.msg_id}{CHUNK_SUFFIX if envelope.kind == Kind.CHUNK else ''}",
            envelope,
            envelope.ts + RETENTION_MS if publish.sent else envelope.expires_at,
        )
        try:
            enqueue(self._outbox, header.id, f"{host}/{FLEET_HANDLE}", data)
        except OSError as error:
            return Spooled(publish.id, "bridge-unavailable", str(error))
        self._add(f"{header.id}.md", _Unsent(header, host, len(data), [row.key for row in publish.sent]))
        return Spooled(publish.id, "confirmed", leaf=signed.leaf)

    def refresh(self, now: WallMs) -> Stages:
        """Delete obsolete parcels, and return the new stages of those that have left the spool."""
        present = set(list_messages(self._new)) if self._unsent else set()
        directories = {p.host: name for name, p in self._unsent.items() if p.header.subject == Kind.DIRECTORY}
        for name in present & self._unsent.keys():
            parcel = self._unsent[name]
            is_replaced = parcel.header.subject == Kind.DIRECTORY and name != directories[parcel.host]
            if is_replaced or is_expired(parcel.header, now):
                self._delete(name)
                present.discard(name)
        stages: Stages = []
        for name in sorted(self._unsent.keys() - present):
            parcel = self._unsent.pop(name)
            self._count(parcel, -1)
            stage = None
            if parcel.keys and (self._sent / name).exists():
                stage = BridgeStage.ACCEPTED if self._was_pushed(parcel) else BridgeStage.EXPORTED
            stages += [(key, stage) for key in parcel.keys]
        return stages

    def _was_pushed(self, parcel: _Unsent) -> bool:
        destination = f"{parcel.host}/{FLEET_HANDLE}"
        ids = (transfer_id(wire, self._me, FLEET_HANDLE, parcel.header.id, destination) for wire in WIRES)
        return any(self._root.receipt(transfer, TRANSPORT_ACCEPTED).exists() for transfer in ids)

    def _add(self, name: str, parcel: _Unsent) -> None:
        self._unsent[name] = parcel
        self._count(parcel, 1)

    def _count(self, parcel: _Unsent, change: int) -> None:
        backlog = self.backlog.get(parcel.host, Backlog())
        chunks = change if parcel.is_chunk else 0
        self.backlog[parcel.host] = Backlog(
            backlog.count + change,
            backlog.bytes + change * parcel.size,
            backlog.chunk_count + chunks,
            backlog.chunk_bytes + chunks * parcel.size,
        )
