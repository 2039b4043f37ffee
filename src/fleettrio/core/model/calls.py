"""Pending calls from local clients, and the results that complete them.

If a client is waiting for a reply, a REPLY whose `re` names its message is offered to that call, whatever the entity's
usual delivery mode. A call that waits for receipts completes when each recipient's host has sent one or none can arrive
any more.

Many calls may be pending at once, so `CallRegistry` indexes them by id, by entity and by awaited message. A change to
one message never scans the calls that wait for other messages.
"""

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any, Protocol

import msgspec

from fleettrio.core.model.actions import Action, Fail, Launch, Resolve
from fleettrio.core.model.outcome import Outcome, is_overdue, may_get_reply, outcome_of
from fleettrio.core.model.rows import Entity, InboxRow, Key, Owed, SentRow, SentState
from fleettrio.errors import FAILED
from fleettrio.ids import Gid, HostId, MsgId

NO_CALL = 0
"""The call id of sends that the gateway initiates itself, for which no client is waiting."""
_PUBLISHED = (SentState.CONFIRMED, SentState.OUTCOME_UNKNOWN)
AWAITING_CONFIRM = frozenset({SentState.ACCEPTED, SentState.WRITTEN})


def not_attached(call: int) -> Fail:
    """Return the error for a caller that is no longer attached."""
    return Fail(call, FAILED, "no-identity", "you are no longer attached", "fleettrio attach")


def is_awaited(row: SentRow, until: str) -> bool:
    """Return whether a message has yet to meet the `until` condition, and still can."""
    if until == "delivered":  # any receipt ends the wait, even one for a hold
        is_open = outcome_of(row) in (Outcome.PENDING, Outcome.UNKNOWN)
        return is_open and row.state is not SentState.HELD and not is_overdue(row)
    if until == "final":
        return row.recalling
    return may_get_reply(row)


class Accepted(msgspec.Struct, frozen=True):
    """Result of a send, reply or retry, once the publish result is known for every recipient."""

    rows: tuple[SentRow, ...]


def without_commit(action: Action) -> Action | None:
    """Return what remains true of an action if the commit before it fails."""
    match action:
        case Resolve(needs_commit=False) | Launch(again=True):
            return action
        case Fail(reason="host-silent"):  # another host may have acted
            return action
        case Resolve(call, Accepted(rows)):  # after an error, its sender would send a published task again
            is_undone = any(row.recalling or row.kind == "REPLY" or row.state is SentState.QUEUED for row in rows)
            if not is_undone and any(row.wire_leaf and row.state in _PUBLISHED for row in rows):
                return Resolve(call, Accepted(tuple(msgspec.structs.replace(row, owes=Owed.NOTHING) for row in rows)))
    return None


class Offered(msgspec.Struct, frozen=True):
    """Result of a pull: leased messages that the client acknowledges with `confirm(cursor)`."""

    keys: tuple[Key, ...]
    cursor: int


class WaitResult(msgspec.Struct, frozen=True):
    """Result of a wait: the current outbox rows, and the answers leased under `cursor`.

    `questions` arrived for the caller during the wait. The client shows them and then resumes waiting.
    """

    rows: tuple[SentRow, ...]
    answers: tuple[Key, ...]
    cursor: int
    questions: tuple[Key, ...] = ()


class PongReceived(msgspec.Struct, frozen=True):
    """Result of a ping. `refused` holds the reason if the host refused it."""

    host: HostId
    rtt_ms: float
    version: str
    offset_ms: int
    refused: str = ""


class TraceCollected(msgspec.Struct, frozen=True):
    """Result of a trace request.

    `answers` maps each responding host to its rows and whether it has more. `unresponsive` lists the other hosts.
    """

    answers: Mapping[HostId, tuple[tuple[Mapping[str, Any], ...], bool]]
    unresponsive: tuple[HostId, ...]


class Unanswered(msgspec.Struct, frozen=True):
    """The messages that an agent received but has not answered in the turn that is about to end."""

    rows: tuple[InboxRow, ...]


class AttachedAs(msgspec.Struct, frozen=True):
    """Result of an attach or detach: the updated entity."""

    entity: Entity


@dataclasses.dataclass(slots=True)
class PullCall:
    """A pending call that fetches an entity's queued messages."""

    call: int
    session: str
    gid: Gid
    limit: int
    sender: Gid | None
    wait: bool = True
    """If false, the call completes immediately even when nothing is queued."""
    msg_id: MsgId | None = None
    """If set, the only message to fetch. Such a call does not wait."""
    only_questions: bool = False
    """Set for a push agent, which receives its other messages through a `HookDeliveryCall` with the same id."""


class HookDeliveryCall(msgspec.Struct, frozen=True):
    """A pending hook or poll through which an agent receives messages (`core.inbound.hook_delivery`)."""

    call: int
    session: str
    gid: Gid
    whens: frozenset[str]
    max_chars: int
    max_messages: int
    via: str
    sender: Gid | None = None
    wait: bool = True
    accepts_task: bool = True
    ends_turn: bool = False


@dataclasses.dataclass(slots=True, eq=False)
class SendCall:
    """A pending send, reply or retry. It completes when the publish result is known for every recipient."""

    call: int
    rows: dict[Key, SentRow]
    pending: set[Key] = dataclasses.field(init=False)
    """The messages that the call is still waiting for."""

    def __post_init__(self) -> None:
        self.pending = {key for key, row in self.rows.items() if self.waits_for(row)}

    @property
    def is_complete(self) -> bool:
        return not self.pending

    def waits_for(self, row: SentRow) -> bool:
        return row.state in AWAITING_CONFIRM

    def changed(self, key: Key, row: SentRow) -> None:
        self.rows[key] = row
        if self.waits_for(row):
            self.pending.add(key)
        else:
            self.pending.discard(key)

    def result(self) -> Accepted | WaitResult:
        return Accepted(tuple(self.rows.values()))


@dataclasses.dataclass(slots=True, eq=False)
class WaitCall(SendCall):
    """A pending wait. It completes when every message has met the `until` condition or no longer can."""

    session: str
    gid: Gid
    until: str
    takes_questions: bool = True
    max_answers: int | None = None

    def waits_for(self, row: SentRow) -> bool:
        return is_awaited(row, self.until)

    def result(self) -> Accepted | WaitResult:
        return WaitResult(tuple(self.rows.values()), (), 0)


class _HasOwner(Protocol):
    @property
    def call(self) -> int: ...
    @property
    def session(self) -> str: ...
    @property
    def gid(self) -> Gid: ...


class _CallIndex[C: _HasOwner]:
    """Pending calls of one type, indexed by call id and by entity, oldest first."""

    def __init__(self) -> None:
        self._calls: dict[int, C] = {}
        self._by_gid: dict[Gid, dict[int, C]] = {}

    def __contains__(self, call_id: int) -> bool:
        return call_id in self._calls

    def add(self, call: C) -> None:
        self._calls[call.call] = call
        self._by_gid.setdefault(call.gid, {})[call.call] = call

    def end(self, call_id: int) -> C | None:
        call = self._calls.pop(call_id, None)
        if call is not None:
            of_gid = self._by_gid[call.gid]
            del of_gid[call_id]
            if not of_gid:
                del self._by_gid[call.gid]
        return call

    def of(self, gid: Gid) -> list[C]:
        return list(self._by_gid.get(gid, {}).values())

    def all(self) -> list[C]:
        return list(self._calls.values())

    def of_session(self, session: str) -> list[C]:
        return [call for call in self._calls.values() if call.session == session]


class CallRegistry:
    """The pending calls of all local clients."""

    def __init__(self, on_send: Callable[[SendCall], None]) -> None:
        self._on_send = on_send
        self._waits: _CallIndex[WaitCall] = _CallIndex()
        self._pulls: _CallIndex[PullCall] = _CallIndex()
        self._hook_calls: _CallIndex[HookDeliveryCall] = _CallIndex()
        self._sends: dict[int, SendCall] = {}
        self._new: list[SendCall] = []
        """Sends in this batch that were complete when added or moved. `settle` resolves them."""
        self._by_message: dict[Key, list[SendCall]] = {}
        """The calls that are waiting on each outbound message."""

    def add_send(self, send: SendCall) -> None:
        """Register a send. If its publish results are already known, it completes at the end of the event batch."""
        if send.call == NO_CALL:
            return
        self._on_send(send)
        self._sends[send.call] = send
        self._watch(send)
        if send.is_complete:
            self._new.append(send)

    def settle(self) -> list[Action]:
        """Resolve the sends in this batch that have nothing to wait for."""
        if not self._new:
            return []
        new, self._new = self._new, []
        completed = [send for send in new if send.is_complete and send.call in self._sends]
        for send in completed:
            self._end_send(send)
        return [Resolve(send.call, send.result()) for send in completed]

    def end_sends_of(self, key: Key) -> list[int]:
        """Remove the send calls of a message that could not be stored, and return their ids."""
        calls = [send.call for send in self._by_message.get(key, ()) if send.call in self._sends]
        for call in calls:
            self._unwatch(self._sends.pop(call))
        return calls

    def add_wait(self, wait: WaitCall) -> None:
        self._waits.add(wait)
        self._watch(wait)

    def add_pull(self, pull: PullCall) -> None:
        self._pulls.add(pull)

    def add_hook_call(self, call: HookDeliveryCall) -> None:
        self._hook_calls.add(call)

    def end(self, call: int) -> None:
        ended = self._waits.end(call) or self._sends.pop(call, None)
        if ended is not None:
            self._unwatch(ended)
        self._pulls.end(call)
        self._hook_calls.end(call)

    def end_session(self, session: str) -> None:
        for calls in (self._waits, self._pulls, self._hook_calls):
            for call in calls.of_session(session):
                self.end(call.call)

    def answer_wait(self, gid: Gid, re: MsgId | None, by: Gid) -> WaitCall | None:
        """Return the call in which `gid` awaits an answer to message `re` from its recipient `by`."""
        calls = self._by_message.get((re, by), ()) if re else ()
        return next((c for c in calls if isinstance(c, WaitCall) and c.gid == gid and c.until == "answer"), None)

    def answer_waits_of(self, gid: Gid) -> list[WaitCall]:
        """Return the calls in which `gid` awaits answers."""
        return [wait for wait in self._waits.of(gid) if wait.until == "answer"]

    def awaiting_answers(self) -> list[SentRow]:
        """Return the messages to which any call awaits an answer."""
        return [wait.rows[key] for wait in self._waits.all() if wait.until == "answer" for key in sorted(wait.pending)]

    def pulls_of(self, gid: Gid) -> list[PullCall]:
        """Return the pending pulls of `gid`, oldest first."""
        return self._pulls.of(gid)

    def hook_calls_of(self, gid: Gid) -> list[HookDeliveryCall]:
        """Return the pending hook delivery calls of `gid`, oldest first."""
        return self._hook_calls.of(gid)

    def listener(self, gid: Gid, sender: Gid) -> WaitCall | None:
        """Return a call in which `gid` awaits an answer, and through which it can be shown a question from `sender`.

        A call that awaits an answer from `sender` itself is preferred.
        """
        waits = [wait for wait in self.answer_waits_of(gid) if wait.takes_questions]
        return next((w for w in waits if any(to == sender for _, to in w.rows)), waits[0] if waits else None)

    def is_open(self, call: int) -> bool:
        """Return whether a call of any type is still pending."""
        return any(call in calls for calls in (self._waits, self._pulls, self._hook_calls, self._sends))

    def is_waiting(self, call: int) -> bool:
        return call in self._waits

    def pull_for(self, gid: Gid, sender: Gid) -> PullCall | None:
        """Return the oldest pending pull of `gid` that accepts messages from `sender`."""
        return next((pull for pull in self._pulls.of(gid) if pull.sender in (None, sender) and not pull.msg_id), None)

    def resolve_if_complete(self, wait: WaitCall) -> list[Action]:
        """Resolve a pending wait if its condition is already met."""
        if not wait.is_complete or wait.call not in self._waits:
            return []
        self.end(wait.call)
        return [Resolve(wait.call, wait.result())]

    def is_pulling(self, call: int) -> bool:
        return call in self._pulls

    def resolve_empty(self, call: int) -> list[Action]:
        """Resolve a non-blocking pull that found no messages."""
        self.end(call)
        return [Resolve(call, Offered((), 0))]

    def on_moved(self, old: Key, row: SentRow) -> None:
        """Make the calls that wait on a pool task follow it to another recipient."""
        for call in self._by_message.pop(old, ()):
            del call.rows[old]
            call.pending.discard(old)
            call.changed(row.key, row)
            self._by_message.setdefault(row.key, []).append(call)
            if call.is_complete and call.call in self._sends and call not in self._new:  # as after a rollback
                self._new.append(call)

    def on_sent_changed(self, key: Key, row: SentRow) -> list[Action]:
        """Update the calls that wait on an outbound message, and resolve those that are now complete."""
        completed: list[Action] = []
        for call in tuple(self._by_message[key]) if key in self._by_message else ():
            call.changed(key, row)
            if call.is_complete:
                self._end_send(call)
                completed.append(Resolve(call.call, call.result()))
        return completed

    # --- internals

    def _end_send(self, call: SendCall) -> None:
        if self._sends.pop(call.call, None):
            self._unwatch(call)
        else:
            self.end(call.call)

    def _watch(self, call: SendCall) -> None:
        for key in call.rows:
            self._by_message.setdefault(key, []).append(call)

    def _unwatch(self, call: SendCall) -> None:
        for key in call.rows:
            calls = self._by_message[key]
            if len(calls) > 1:
                calls.remove(call)
            else:
                del self._by_message[key]
