"""The publishing half of a session: one result for each message, and a second look at refusals.

A nack or a return does not say why the broker refused a message. In a cluster it may mean that a node is down.

- **Retry.** A quorum queue nacks only messages that it has not enqueued, either because it is full or because the
  channel cannot find its leader. RabbitMQ 3.10 never looks for the leader again on that channel. A nacked message is
  therefore published once more, on a new channel, after time for an election, and later if its queue seems leaderless.
- **Order.** The channel is replaced only while nothing is in flight, and new messages wait behind the retried ones. A
  message is not retried if its queue may have accepted a later one.
- **Stalls.** A channel can miss the election of a new leader, and then never confirms anything for that queue. A
  message that stays unanswered, although neither the network nor an alarm holds it up, therefore ends the session.
- **Diagnosis.** A classic queue whose node is down looks missing on RabbitMQ 3.10 and full on 4.2. If a refused message
  names its queue, that queue is checked before the result is reported.
- **Rejection.** A broker closes the channel on a message that it will never accept, without saying which, and discards
  those behind it. The unconfirmed messages are resent one at a time on a new channel, until one closes it again.
- **Lost frames.** LavinMQ drops a frame that stalls in transit, and closes the channel at the next message. An
  overdue confirm is therefore followed by a message for nobody. The unconfirmed messages are resent once.
- **Broadcasts.** LavinMQ before 2.9 stops routing a message at the first full queue. After a nack, each known member
  therefore gets a copy under its own routing key.

Resends and copies can be duplicates, which the recipient's host drops.
"""

import functools
import itertools
from collections.abc import Awaitable, Callable, Sequence

import msgspec
import trio

from fleettrio.core.model.topology import CONTROL, DLX
from fleettrio.daemon.broker.connection import AmqpChannel, Link, ResultCallback
from fleettrio.daemon.broker.declare import DISK_FIX, close_channel, is_exchange_missing, is_low_on_disk
from fleettrio.daemon.broker.port import CONTENT_TYPE, PublishResult, PublishStatus, RawPublish
from fleettrio.errors import TOPOLOGY_FIX, CallTimedOut, PermissionRefused, ProtocolMisuse, SessionLost, TopologyMissing

QueueProbe = Callable[[str], Awaitable[str]]
"""Returns the reason why the named queue is unavailable, or an empty string."""
NO_LEADER = "the queue has no leader"
"""A probe's result for a quorum queue that counts neither messages nor consumers, and so is not full."""

RETRY_DELAY_S = 1.0
ELECTION_LIMIT_S = 10.0
DRAIN_LIMIT_S = 10.0
"""The retry is abandoned if other messages stay in flight for this long."""
STALL_LIMIT_S = 10
EMPTY_PUBLISH_AFTER_S = 2
PROBE_REUSE_S = 2.0
_POLL_S = 0.01
_REFUSALS = (PublishStatus.NACKED, PublishStatus.UNROUTABLE)
_REJECTED, _LOST_FRAME = ("PRECONDITION_FAILED", "CONTENT_TOO_LARGE"), "UNEXPECTED_FRAME"
"""A broker's reply text starts with the name of the reply code."""
_FIRST_COPY_ID = 2**61
_NOBODY = "fleet.nobody"
"""A routing key that no queue is bound with."""

_InFlight = dict[int, tuple[int, RawPublish]]
"""The position and message of each publish id that one channel has not answered."""


class _Overtaking:
    """Tracks whether a later message may have reached one of a message's queues.

    Mandatory messages have one recipient, named by the routing key. Any other may reach every queue of its exchange.
    """

    def __init__(self) -> None:
        self._latest: dict[str, dict[str | None, int]] = {}

    def accepted(self, position: int, message: RawPublish) -> None:
        latest = self._latest.setdefault(message.exchange, {})
        key = message.routing_key if message.mandatory else None
        latest[key] = max(position, latest.get(key, 0))

    def is_overtaken(self, position: int, message: RawPublish) -> bool:
        latest = self._latest.get(message.exchange, {})
        keys = (message.routing_key, None) if message.mandatory else latest
        return any(latest.get(key, 0) > position for key in keys)


def _closing_error(reason: str) -> SessionLost:
    message = f"the publishing channel was closed: {reason}"
    if is_exchange_missing(reason):
        return TopologyMissing(message, hint=TOPOLOGY_FIX)
    if is_low_on_disk(reason):
        return SessionLost(message, hint=DISK_FIX)
    return PermissionRefused(message) if reason.startswith("ACCESS_REFUSED") else SessionLost(message)


class SessionPublisher:
    """Publishes on `link`. Results that need a resend or a probe are reported only while `run` is running."""

    def __init__(
        self,
        link: Link,
        on_results: ResultCallback,
        on_lost: Callable[[SessionLost], None],
        *,
        is_quorum: bool,
        probe: QueueProbe | None,
        split: Callable[[RawPublish], list[RawPublish]],
    ) -> None:
        self._split = split
        self._copy_ids = itertools.count(_FIRST_COPY_ID)
        self._link = link
        self._on_results = on_results
        self._on_lost = on_lost
        self._is_quorum = is_quorum
        self._probe = probe
        self._probed: dict[str, tuple[float, str]] = {}
        """The time and result of recent probes."""
        self._channel: AmqpChannel | None = None
        self._close_reason = ""
        """Why the broker closed the channel, while its messages wait for a new one."""
        self._stop_reason = "the session has not started"
        self._positions = itertools.count(1)
        self._overtaking = _Overtaking()
        self._in_flight: _InFlight = {}
        self._retried: dict[int, PublishResult] = {}
        """The first result of each message whose second attempt is in flight."""
        self._to_retry: dict[int, tuple[int, RawPublish, PublishResult]] = {}
        self._to_diagnose: dict[int, tuple[str, PublishResult]] = {}
        self._held: list[RawPublish] | None = None
        """New messages, while the channel is being replaced."""
        self._pending_ids: set[int] = set()
        self._refused = trio.Event()
        self._is_blocked = False

    def set_blocked(self, is_blocked: bool) -> None:
        """Record whether a resource alarm has stopped the broker from reading."""
        self._is_blocked = is_blocked

    async def start(self) -> None:
        """Open the channel. Raises `SessionLost`."""
        self._stop_reason = ""
        await self._open_channel()

    async def _open_channel(self) -> None:
        in_flight: _InFlight = {}
        on_results = functools.partial(self._settle, in_flight)
        self._channel = await self._link.open_channel(on_results=on_results, on_closed=self._channel_closed)
        self._in_flight, self._close_reason = in_flight, ""

    def _channel_closed(self, channel: AmqpChannel, reason: str) -> None:
        if channel is not self._channel:
            return
        oldest = next(iter(self._in_flight), None)
        is_rejection = reason.startswith(_REJECTED) and not is_low_on_disk(reason)
        if oldest is not None and (is_rejection or (reason.startswith(_LOST_FRAME) and oldest not in self._retried)):
            self._close_reason = reason
            self._refused.set()
        else:
            self._on_lost(_closing_error(reason))
            self._report_unknown(list(self._in_flight), f"no confirm: {reason}")

    def stop(self, reason: str) -> None:
        """Report all further messages as `UNKNOWN` without sending them."""
        self._stop_reason = reason or "the session ended"

    def abandon_pending(self) -> None:
        """Give every pending message a result. A nack that could not be examined counts as `UNKNOWN`."""
        self._report([result for _, result in self._to_diagnose.values() if result.status is PublishStatus.UNROUTABLE])
        self._report_unknown(list(self._pending_ids), "the session ended before the broker confirmed")

    def publish(self, messages: Sequence[RawPublish]) -> None:
        """See `BrokerSession.publish`."""
        ids = [message.id for message in messages]
        if len(set(ids)) < len(ids) or not self._pending_ids.isdisjoint(ids):
            raise ProtocolMisuse(f"a publish id is repeated or already pending: {ids}")
        self._pending_ids.update(ids)
        self._send(messages)

    def _send(self, messages: Sequence[RawPublish]) -> None:
        if self._held is None:
            self._write(messages)
        else:
            self._held += messages

    def _write(self, messages: Sequence[RawPublish]) -> None:
        if self._stop_reason or self._channel is None:
            self._report_unknown([message.id for message in messages], f"not sent: {self._stop_reason}")
            return
        for message in messages:
            self._in_flight[message.id] = next(self._positions), message
        self._channel.publish(messages)

    def _settle(self, in_flight: _InFlight, results: Sequence[PublishResult]) -> None:
        final = []
        for result in results:
            if result.id not in in_flight:
                continue
            if result.status is PublishStatus.UNKNOWN and self._channel and self._channel.is_closed:
                continue  # `_channel_closed` decides
            position, message = in_flight.pop(result.id)
            first = self._retried.pop(result.id, None)
            if result.status not in _REFUSALS:
                final.append(result)
                if self._is_quorum:
                    self._overtaking.accepted(position, message)
            elif self._is_quorum and first is None and result.status is PublishStatus.NACKED:
                self._to_retry[result.id] = position, message, result
                self._refused.set()
            else:
                final += self._give_up(message, first or result)
        if self._is_quorum and not (self._in_flight or self._to_retry):
            self._overtaking = _Overtaking()
        if self._held is not None:
            self._refused.set()
        self._report(final)

    def _give_up(self, message: RawPublish, result: PublishResult) -> list[PublishResult]:
        """Return the refusal for reporting, or keep it until the message's queue has been checked."""
        if message.recipients and self._link.software.stops_at_full_queue:
            copy = functools.partial(msgspec.structs.replace, message, recipients=())
            self._send([copy(id=next(self._copy_ids), routing_key=key) for key in message.recipients])
        if not (self._probe and message.queue):
            return [result]
        self._to_diagnose[result.id] = message.queue, result
        self._refused.set()
        return []

    def _report_unknown(self, ids: Sequence[int], reason: str) -> None:
        self._report([PublishResult(publish_id, PublishStatus.UNKNOWN, reason) for publish_id in ids])

    def _report(self, results: Sequence[PublishResult]) -> None:
        """Report the results of pending publishes, and ignore late results for those that already have one."""
        if pending := [result for result in results if result.id in self._pending_ids]:
            self._pending_ids.difference_update([result.id for result in pending])
            self._on_results(pending)

    async def run(self) -> None:
        """Resend and diagnose refused messages until cancelled. Raises `SessionLost`."""
        while True:
            if not (self._close_reason or self._to_diagnose or self._to_retry):
                self._refused = trio.Event()
                if self._is_quorum:
                    await self._watch_for_stall(STALL_LIMIT_S, self._end_stalled)
                elif self._link.software.is_lavinmq:
                    await self._watch_for_stall(EMPTY_PUBLISH_AFTER_S, self._publish_empty)
                else:
                    await self._refused.wait()
            if self._close_reason:
                await self._recover()
            for publish_id, (queue, result) in list(self._to_diagnose.items()):
                self._report([await self._diagnose(queue, result)])
                del self._to_diagnose[publish_id]
            if self._to_retry:
                await self._await_elections()
                await self._retry()

    async def _await_elections(self) -> None:
        await trio.sleep(RETRY_DELAY_S)
        with trio.move_on_after(ELECTION_LIMIT_S):
            for queue in {message.queue for _, message, _ in self._to_retry.values() if message.queue and self._probe}:
                while await self._problem_of(queue) == NO_LEADER:
                    del self._probed[queue]
                    await trio.sleep(RETRY_DELAY_S / 2)

    async def _watch_for_stall(self, limit_s: int, on_stall: Callable[[], None]) -> None:
        """Wait for a refusal. Meanwhile, call `on_stall` if the oldest message is stuck inside the broker."""
        stalled_s = 0
        while not self._refused.is_set():
            oldest, sent = next(iter(self._in_flight), None), self._link.traffic.sent
            with trio.move_on_after(1):
                await self._refused.wait()
            traffic = self._link.traffic
            if oldest not in self._in_flight or self._is_blocked:
                stalled_s = 0
            elif not traffic.unsent or traffic.sent == sent:
                stalled_s += 1
            if stalled_s == limit_s:
                on_stall()

    def _end_stalled(self) -> None:
        self._on_lost(CallTimedOut(f"the broker did not confirm a message within {STALL_LIMIT_S} s"))

    def _publish_empty(self) -> None:
        """Publish an empty message that reaches no queue, on an exchange to which this login may write."""
        _, oldest = next(iter(self._in_flight.values()))
        exchange = CONTROL if oldest.exchange == DLX else oldest.exchange  # a fanout exchange ignores the key
        empty = RawPublish(
            id=next(self._copy_ids),
            exchange=exchange,
            routing_key=_NOBODY,
            mandatory=False,
            persistent=False,
            expiration_ms=0,
            content_type=CONTENT_TYPE,
            headers={},
            body=b"",
        )
        self._write([empty])

    async def _recover(self) -> None:
        """Replace the channel that the broker closed, and resend its messages ahead of new ones."""
        held: list[RawPublish] = []
        self._held = held
        suspects: list[RawPublish] = []
        try:
            while reason := self._close_reason:
                unconfirmed = [message for _, message in self._in_flight.values()]
                self._in_flight.clear()
                while self._link.traffic.unsent:  # noqa: ASYNC110 - on a slow link, the call would time out behind them
                    await trio.sleep(_POLL_S)
                await self._open_channel()
                is_rejection = reason.startswith(_REJECTED)
                if is_rejection and len(unconfirmed) == 1:
                    for message in (*unconfirmed, *suspects):  # no attempt of these has reached a queue
                        self._retried.pop(message.id, None)
                    suspects[:0] = self._reject(unconfirmed[0], reason)
                    return
                suspects[:0] = unconfirmed
                for message in unconfirmed:  # a refusal of the second attempt says nothing about the first
                    self._retried[message.id] = PublishResult(
                        message.id, PublishStatus.UNKNOWN, f"no confirm: {reason}"
                    )
                while is_rejection and (suspects or self._in_flight) and not self._close_reason:
                    self._refused = trio.Event()
                    if self._in_flight:
                        await self._watch_for_stall(STALL_LIMIT_S, self._end_stalled)
                    else:
                        self._write([suspects.pop(0)])
        finally:
            self._held = None
            self._write([*suspects, *held])

    def _reject(self, message: RawPublish, reason: str) -> list[RawPublish]:
        """Report a message as rejected, or return its members if it is a bundle: the broker may accept them alone."""
        if message.members:
            self._pending_ids.update(message.members)
            return self._split(message)
        self._report([PublishResult(message.id, PublishStatus.REJECTED, reason)])
        return []

    async def _retry(self) -> None:
        held: list[RawPublish] = []
        self._held = held
        again = []
        try:
            is_replaced = await self._replace_channel()
            nacked, self._to_retry = self._to_retry, {}
            for position, message, result in sorted(nacked.values()):
                if is_replaced and not self._overtaking.is_overtaken(position, message):
                    self._retried[message.id] = result
                    again.append(message)
                else:
                    self._report(self._give_up(message, result))
        finally:
            self._held = None
            self._write([*again, *held])

    async def _replace_channel(self) -> bool:
        with trio.move_on_after(DRAIN_LIMIT_S):
            while self._in_flight:  # noqa: ASYNC110 - polling here keeps an event off the path of every confirm
                await trio.sleep(_POLL_S)
        if self._in_flight:
            return False
        old = self._channel
        await self._open_channel()
        await close_channel(old, "the publishing channel")
        return True

    async def _problem_of(self, queue: str) -> str:
        assert self._probe is not None
        oldest = trio.current_time() - PROBE_REUSE_S
        self._probed = {name: entry for name, entry in self._probed.items() if entry[0] > oldest}
        if queue not in self._probed:
            problem = await self._probe(queue)
            self._probed[queue] = trio.current_time(), problem
        return self._probed[queue][1]

    async def _diagnose(self, queue: str, result: PublishResult) -> PublishResult:
        # A classic queue's unconfirmed messages are nacked when its node dies, even those that it has stored.
        problem, is_certain = await self._problem_of(queue), result.status is PublishStatus.UNROUTABLE
        if not problem or (problem == NO_LEADER and is_certain):  # routing needs no leader
            return result
        status = PublishStatus.UNAVAILABLE if is_certain else PublishStatus.UNKNOWN
        return PublishResult(result.id, status, problem if is_certain else str(PublishStatus.UNAVAILABLE))
