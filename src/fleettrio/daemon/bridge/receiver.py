"""Route incoming parcels as a broker would, and pass them to the ordinary consumer.

Invariants:
1. A parcel leaves `inbox/new` only after the core has acknowledged or rejected it for every recipient.
2. A message for a full inbox stays there until the inbox has room or the message expires. Others pass it.
3. Parcels from a host that is not configured yet stay there too, so the set-up steps can be done in any order.
"""

import itertools
from collections.abc import Iterator

import trio

from fleettrio.core.model.actions import Ack, Reject
from fleettrio.core.model.events import RefusedArrival
from fleettrio.core.model.kinds import LIVE_KINDS
from fleettrio.core.model.topology import ControlQueue, InboxQueue, QueueOwner
from fleettrio.core.state.ledger import queue_owner
from fleettrio.daemon.bridge.mailbox import Entry, Mailbox
from fleettrio.daemon.broker.port import RawDelivery
from fleettrio.daemon.fleet.consume import Consumer, log_refusal
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.store.crash_guard import BRIDGE_SLOT
from fleettrio.daemon.store.handoff import COMMIT_LIMIT_S
from fleettrio.ids import BRIDGE_EPOCH, Gid, HostId, Tag
from fleettrio.wire.envelope import Envelope, Kind
from fleettrio.wire.gids import is_gid
from fleettrio.wire.headers import RawHeaders
from fleettrio.wire.signing import SKEW_MS, Refusal, Verifier

BATCH = 32
"""The number of parcels in memory at once. Like a broker's prefetch, a batch can take an inbox past its limit."""


class Receiver:
    """Delivers the parcels of a `Mailbox` to the core, one batch at a time."""

    def __init__(self, mailbox: Mailbox, executor: Executor, verifier: Verifier) -> None:
        self._mailbox = mailbox
        self._executor = executor
        self._gateway = executor.gateway
        self._queues: dict[str, QueueOwner] = {}
        self._consumer = Consumer(executor, self._queues.get, verifier, self._gateway.settings.body_limit)
        self._tags = itertools.count(1)
        self._unsettled: dict[Tag, tuple[Entry, QueueOwner]] = {}

    def unknown_senders(self) -> tuple[str, ...]:
        """Return the hosts whose parcels are left unread (invariant 3)."""
        hosts = {entry.source for entry in self._mailbox.entries.values() if isinstance(entry.content, Envelope)}
        return tuple(sorted(host for host in hosts if not self._is_configured(host)))

    def settle(self, action: Ack | Reject) -> None:
        """Record the core's decision on a delivery. A tag from an abandoned batch is ignored."""
        if action.tag in self._unsettled:
            entry, owner = self._unsettled.pop(action.tag)
            entry.owners = [other for other in entry.owners or () if other is not owner]
            entry.is_rejected |= isinstance(action, Reject)

    async def receive_batch(self) -> bool:
        """Deliver the next parcels, and return whether there were any."""
        batch = {} if self._gateway.offline_reason else dict(itertools.islice(self._deliverable(), BATCH))
        if not batch:
            return False
        self._unsettled.clear()
        self._queues.clear()
        deliveries = []
        for entry, parcel in (await trio.to_thread.run_sync(self._mailbox.load, batch)).items():
            for owner in batch[entry]:
                tag = Tag(BRIDGE_EPOCH, 0, next(self._tags))
                self._unsettled[tag] = entry, owner
                if isinstance(parcel, Refusal):
                    log_refusal(refused := RefusedArrival(tag, owner, parcel))
                    await self._executor.handle(refused)
                    continue
                queue = f"bridge.{tag.delivery}"
                self._queues[queue] = owner
                headers = RawHeaders(fleet=parcel.fleet, sig=parcel.sig, proof=parcel.proof or None)
                deliveries.append(RawDelivery(tag, queue, "", "", False, headers, parcel.body))
        await self._consumer.consume(deliveries, self._executor.store.crash_guard.slots[BRIDGE_SLOT])
        with trio.move_on_after(COMMIT_LIMIT_S):  # some deliveries are settled only after a store read
            await self._executor.wait_until(lambda: not self._unsettled or bool(self._gateway.store_error))
        await trio.to_thread.run_sync(self._mailbox.archive, [entry for entry in batch if not entry.owners])
        return True

    def _deliverable(self) -> Iterator[tuple[Entry, list[QueueOwner]]]:
        """Yield each parcel that can make progress, with the queues that can accept it now."""
        ledger, now = self._gateway.ledger, self._executor.clock.now().wall
        for entry in self._mailbox.entries.values():
            content = entry.content
            if isinstance(content, Envelope) and not self._is_configured(entry.source):
                continue
            if entry.owners is None:
                entry.owners = self._route(content)
            ready = entry.owners
            if isinstance(content, Envelope) and content.kind not in LIVE_KINDS and now <= content.expires_at + SKEW_MS:
                entities = self._gateway.roster.entities
                full = [o for o in ready if isinstance(o, InboxQueue) and o.gid in entities and ledger.is_full(o.gid)]
                if full and not self._gateway.is_awaited_reply(content):
                    ready = [owner for owner in ready if owner not in full]
            if ready:
                yield entry, ready

    def _route(self, content: Envelope | Refusal) -> list[QueueOwner]:
        """Return the queues for a message's `to`. The control queue refuses whatever has no other queue."""
        if isinstance(content, Envelope) and content.kind == Kind.BROADCAST:
            inboxes = map(queue_owner, self._gateway.roster.entities.values())
            return [inbox for inbox in inboxes if inbox.takes(content.to)]
        if isinstance(content, Envelope) and is_gid(content.to):
            return [InboxQueue(Gid(content.to))]
        return [ControlQueue(self._gateway.settings.me.host)]

    def _is_configured(self, host: HostId) -> bool:
        """Return whether the host is bridged and known to the fleet file, which may have revoked it."""
        gateway, fleet = self._gateway, self._gateway.fleet
        is_known = host in fleet.hosts or any(host == revoked for revoked, _ in fleet.revoked)
        return is_known and host in gateway.roster.bridged and fleet.fleet_id == gateway.settings.me.fleet_id
