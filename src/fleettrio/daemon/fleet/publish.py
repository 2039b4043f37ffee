"""Seal, sign, store and publish outgoing messages, in that order, and report the broker's confirms to the core.

A batch holds whatever is queued, up to 256 messages, under one signature and in one commit. The publisher never waits
for a batch to fill. Each lane has its own publisher. A message is stored before it waits for the lane's window, so it
can be shown and cancelled while it is queued.
"""

from collections.abc import Sequence

import msgspec
import trio

from fleettrio._accel import pack_bundle
from fleettrio._util.entropy import random_bytes
from fleettrio._util.observe import COUNTERS, FAILPOINT_ARMED, failpoint, get_logger
from fleettrio.core.fleet import bundling
from fleettrio.core.fleet.link import ForReceipt, ForSent, LinkState
from fleettrio.core.model.actions import Publish, RecordSent, StoreAction
from fleettrio.core.model.calls import AWAITING_CONFIRM
from fleettrio.core.model.envelopes import expiration_ms, header_hints
from fleettrio.core.model.events import PublishNotWritten, PublishSettled, PublishWritten
from fleettrio.core.model.kinds import tier_of
from fleettrio.core.model.rows import SentRow
from fleettrio.core.model.topology import queue_at
from fleettrio.daemon.broker.port import CONTENT_TYPE, PublishResult, RawPublish
from fleettrio.daemon.fleet.realm import Realm
from fleettrio.daemon.runtime.sealing import YIELD_BYTES, seal
from fleettrio.daemon.runtime.session_ports import backlog_full, session_ended
from fleettrio.daemon.runtime.window import PublishWindow
from fleettrio.errors import StoreError
from fleettrio.ids import Now
from fleettrio.wire.gids import new_msg_id
from fleettrio.wire.headers import table_for
from fleettrio.wire.signing import MAX_BATCH, Signer

log = get_logger("publish")


class Signed(msgspec.Struct, frozen=True, gc=False):
    """A publish with the bytes that go on the wire, and their leaf."""

    publish: Publish
    header: bytes
    body: bytes
    leaf: bytes
    sig: bytes
    proof: bytes


class PublishQueue:
    """A bounded queue that is drained in batches, which avoids a memory channel's cost per item."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._waiting: list[Publish] = []
        self._not_empty = trio.Event()
        self._is_closed = False

    def send_nowait(self, publish: Publish) -> None:
        """Queue a publish. Raise `WouldBlock` if the queue is full, or `BrokenResourceError` if it is closed."""
        if self._is_closed:
            raise trio.BrokenResourceError
        if len(self._waiting) >= self._capacity and not publish.is_resend:
            raise trio.WouldBlock
        self._waiting.append(publish)
        self._not_empty.set()

    async def batch(self, limit: int) -> list[Publish]:
        """Wait until the queue is not empty, then remove and return up to `limit` items. Safe to cancel."""
        if self._waiting:
            await trio.lowlevel.checkpoint()
        while not self._waiting:
            self._not_empty = trio.Event()
            await self._not_empty.wait()
        return self.batch_nowait(limit)

    def batch_nowait(self, limit: int) -> list[Publish]:
        """Remove and return up to `limit` items."""
        taken, self._waiting = self._waiting[:limit], self._waiting[limit:]
        return taken

    def close(self) -> list[Publish]:
        """Close the queue and return the items left in it."""
        self._is_closed = True
        return self._waiting


async def run_publish(
    requests: PublishQueue,
    window: PublishWindow,
    realm: Realm,
    signer: Signer,
    *,
    max_batch: int | None = None,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Publish until cancelled. `max_batch` overrides the number of messages that may share a signature.

    On cancellation, the current batch is finished and the queued messages are reported as not written.
    """
    limit = MAX_BATCH if max_batch is None else max_batch
    task_status.started()
    try:
        while True:
            await publish_batch(await requests.batch(limit), window, realm, signer)
    finally:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + 5):
            await report_unwritten(requests.close(), window, realm)


async def report_unwritten(unsigned: list[Publish], window: PublishWindow, realm: Realm) -> None:
    """Report the publishes that are still queued when their session ends."""
    if ids := [*window.withdraw(), *(publish.id for publish in unsigned)]:
        await realm.handle(*map(session_ended, ids))


async def publish_batch(batch: list[Publish], window: PublishWindow, realm: Realm, signer: Signer) -> None:
    """Sign, store and publish one batch, even if cancelled."""
    if realm.link.state is LinkState.BLOCKED:
        detail = realm.link.detail
        lost = [PublishNotWritten(p.id, "broker-blocked", detail) for p in batch if p.sent]  # control traffic continues
        batch = [p for p in batch if not p.sent]
        await realm.handle(*lost)
        if not batch:
            return
    now = realm.clock.now()
    signed = await sign_and_record(batch, realm, signer, now)
    if isinstance(signed, StoreError):
        await realm.handle(*(PublishNotWritten(p.id, "store", str(signed)) for p in batch))
        return
    if len(batch) < bundling.MIN_MEMBERS:
        messages = [(tier_of(each.publish.envelope.kind), _raw(each, signer, now)) for each in signed]
    else:
        groups = [[signed[index] for index in group] for group in realm.gateway.bundler.group(batch, now)]
        messages = [(tier_of(group[0].publish.envelope.kind), _bundle(group, signer, now)) for group in groups]
    dropped = window.publish(messages, realm.clock.now().mono)
    written = PublishWritten(tuple([publish.id for publish in batch]), tuple([each.leaf for each in signed]))
    await realm.handle(*map(backlog_full, dropped), written)


async def sign_and_record(batch: list[Publish], realm: Realm, signer: Signer, now: Now) -> list[Signed] | StoreError:
    """Seal and sign a batch and commit its outbox rows and their text, even if cancelled.

    Return the error of a failed write. Raise `StoreError` if the disk hangs (`runtime.executor`, invariant 5).
    """
    batch = [publish if publish.sent else _with_msg_id(publish, now) for publish in batch]
    readers, encoded, size = realm.encryption.readers, [], 0
    for publish in batch:
        encoded.append(publish.sealed or seal(publish, readers(publish), signer.sealer, now))
        if (size := size + len(publish.body)) >= YIELD_BYTES:
            size = 0
            await trio.lowlevel.cancel_shielded_checkpoint()
    signatures = _sign(signer, [leaf for _, _, leaf in encoded], [publish.envelope.key_gen for publish in batch])
    signed: list[Signed] = []
    records: list[StoreAction] = []
    for publish, (header, body, leaf), (sig, proof) in zip(batch, encoded, signatures, strict=True):
        signed.append(Signed(publish, header, body, leaf, sig, proof))
        for row in () if publish.sealed else publish.sent:
            current = _current(row, realm)
            records.append(RecordSent(msgspec.structs.replace(current, wire_leaf=leaf), body=publish.body))
        if publish.key_record:
            records.append(publish.key_record)
    if records:
        try:
            ticket = realm.store.submit(records, now.wall)
        except StoreError as refused:
            error: StoreError | None = refused
        else:
            error = await ticket.failure()
        if error:
            COUNTERS.count("store-failed")
            return error
    if FAILPOINT_ARMED and any(publish.sent for publish in batch):
        failpoint("S1-recorded")
    return signed


def _current(row: SentRow, realm: Realm) -> SentRow:
    """Return the row to store. While it was queued, a revocation or an earlier copy's receipt may have ended it."""
    latest = realm.gateway.outbox.get(row.key)
    return latest if latest and latest.state not in AWAITING_CONFIRM else row


def _sign(signer: Signer, leaves: Sequence[bytes], generations: list[int]) -> list[tuple[bytes, bytes]]:
    """Sign each leaf with the key generation that its header names. They differ only after a key rotation."""
    distinct = set(generations)
    if len(distinct) == 1:
        return signer.sign_leaves(leaves, generations[0])
    pairs = list(zip(leaves, generations, strict=True))
    signed = {gen: iter(signer.sign_leaves([leaf for leaf, its in pairs if its == gen], gen)) for gen in distinct}
    return [next(signed[gen]) for gen in generations]


def _with_msg_id(publish: Publish, now: Now) -> Publish:
    if publish.envelope.msg_id:
        return publish
    envelope = msgspec.structs.replace(publish.envelope, msg_id=new_msg_id(now.wall, random_bytes(10)))
    return msgspec.structs.replace(publish, envelope=envelope)


def _raw(signed: Signed, signer: Signer, now: Now) -> RawPublish:
    publish = signed.publish
    envelope = publish.envelope
    return RawPublish(
        id=publish.id,
        exchange=publish.exchange,
        routing_key=envelope.to,
        mandatory=publish.mandatory,
        persistent=publish.persistent,
        expiration_ms=expiration_ms(envelope, now),
        content_type=CONTENT_TYPE,
        headers=table_for(signed.header, signed.sig, signed.proof, hints=header_hints(signer.fleet_id, envelope)),
        body=signed.body,
        queue=_expected_queue(publish),
        recipients=publish.recipients,
    )


def _bundle(members: list[Signed], signer: Signer, now: Now) -> RawPublish:
    """Return the AMQP message for one or more messages. The broker keeps it until the last of them has expired."""
    if len(members) == 1:
        return _raw(members[0], signer, now)
    expiries = [each.publish.envelope.expires_at for each in members]
    return msgspec.structs.replace(
        _raw(members[expiries.index(max(expiries))], signer, now),
        id=members[0].publish.id,
        members=tuple([each.publish.id for each in members]),
        headers={"fleet-id": signer.fleet_id},
        body=pack_bundle([(each.header, each.sig, each.proof, each.body) for each in members]),
    )


def _expected_queue(publish: Publish) -> str:
    """Return the queue of a message that has an outbox row and one recipient in this fleet, or an empty string."""
    if not (publish.sent and publish.mandatory):
        return ""
    row = publish.sent[0]
    return queue_at(row.to_host, publish.exchange, row.gid)


async def run_confirms(
    results: trio.MemoryReceiveChannel[list[PublishResult]],
    window: PublishWindow,
    realm: Realm,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Report publish results to the core until the adapter closes the channel.

    On cancellation, unconfirmed publishes remain `outcome-unknown`.
    """
    task_status.started()
    async for first in results:
        await report_confirms(results, realm, *first, window=window)


async def report_confirms(
    results: trio.MemoryReceiveChannel[list[PublishResult]],
    realm: Realm,
    *first: PublishResult,
    window: PublishWindow | None = None,
) -> None:
    """Report `first` and all queued publish results to the core as one batch, even if cancelled.

    Pass the lane's `window` unless the session has ended.
    """
    batch = list(first)
    while True:
        try:
            batch += results.receive_nowait()
        except trio.WouldBlock, trio.EndOfChannel:
            break
    if batch:
        if window is not None:
            window.settle(batch, realm.clock.now().mono)
        if FAILPOINT_ARMED:
            _failpoints(batch, realm)
        await realm.handle(*(PublishSettled(v.id, str(v.status), v.detail) for v in batch))


def _failpoints(batch: list[PublishResult], realm: Realm) -> None:
    for result in batch:
        purpose = realm.link.purpose(result.id)
        if isinstance(purpose, ForSent):
            failpoint("S2-written")
        elif isinstance(purpose, ForReceipt):
            for row in purpose.rows:
                failpoint("R8-published", msg_id=row.msg_id)
