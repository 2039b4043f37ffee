"""Calls of local clients that wait: what they wait for and what ends them.

A client that waits for the answer to its send is a waiter: a REPLY whose `re` names that send is offered to the very
call, whatever way its entity otherwise takes mail. A call that waits for receipts ends when every recipient's side has
spoken, or nothing can come any more.

The open calls of this host's clients: found by their number, by whom they are of, and by the messages they wait for.

Many may be open at once, and nothing that happens to one message looks at the calls that wait for others.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any, Generic, Protocol, TypeVar

import msgspec

from fleettrio.core.model.actions import Action, Resolve
from fleettrio.core.model.rows import ENDED, Entity, InboxRow, Key, SentRow, SentState
from fleettrio.ids import Gid, HostId, MsgId

__all__ = (
    "NOBODY",
    "NO_VERDICT_YET",
    "Accepted",
    "AttachedAs",
    "CallRegistry",
    "HookDeliveryCall",
    "Offered",
    "PongReceived",
    "PullCall",
    "SendCall",
    "TraceCollected",
    "Unanswered",
    "WaitCall",
    "WaitResult",
)

NOBODY = 0
"""The call of what this host sends by itself: nobody waits for what comes of it."""
NO_VERDICT_YET = frozenset({SentState.ACCEPTED, SentState.WRITTEN})
NO_RECEIPT_YET = NO_VERDICT_YET | {SentState.OUTCOME_UNKNOWN, SentState.CONFIRMED, SentState.UNKNOWN}
NO_ANSWER_COMES = frozenset({SentState.FAILED, SentState.EXPIRED, SentState.RECALLED, SentState.SUPERSEDED})


class Accepted(msgspec.Struct, frozen=True):
    """Result of a send, reply or retry: every recipient has a verdict."""

    rows: tuple[SentRow, ...]


class Offered(msgspec.Struct, frozen=True):
    """Result of a pull: these messages, confirmed by the client's `confirm(cursor)`."""

    keys: tuple[Key, ...]
    cursor: int


class WaitResult(msgspec.Struct, frozen=True):
    """Result of a wait: how the messages stand, and the answers offered with `cursor`.

    `questions` were asked of the waiting one meanwhile: they are shown to it, and it goes on waiting.
    """

    rows: tuple[SentRow, ...]
    answers: tuple[Key, ...]
    cursor: int
    questions: tuple[Key, ...] = ()


class PongReceived(msgspec.Struct, frozen=True):
    host: HostId
    rtt_ms: float
    version: str
    offset_ms: int
    refused: str = ""


class TraceCollected(msgspec.Struct, frozen=True):
    """What each host that answered told of a trace, and whether it has more; then those that did not answer."""

    answers: Mapping[HostId, tuple[tuple[Mapping[str, Any], ...], bool]]
    silent: tuple[HostId, ...]


class Unanswered(msgspec.Struct, frozen=True):
    """Messages that an agent took in the turn that is about to end, and did not answer."""

    rows: tuple[InboxRow, ...]


class AttachedAs(msgspec.Struct, frozen=True):
    entity: Entity


@dataclasses.dataclass(slots=True)
class PullCall:
    call: int
    session: str
    gid: Gid
    limit: int
    sender: Gid | None
    wait: bool = True
    """False: over at once when nothing is there."""
    only_questions: bool = False
    """Of an agent that messages are pushed into: the rest it takes by a `HookDeliveryCall` of the same number."""


class HookDeliveryCall(msgspec.Struct, frozen=True):
    """A call of an agent that takes what may land in it (`handouts`)."""

    call: int
    session: str
    gid: Gid
    whens: frozenset[str]
    room: int
    most: int
    via: str
    sender: Gid | None = None
    wait: bool = True
    takes_task: bool = True


@dataclasses.dataclass(slots=True, eq=False)
class SendCall:
    """A send, reply or retry: over when every recipient has a verdict."""

    call: int
    rows: dict[Key, SentRow]
    pending: set[Key] = dataclasses.field(init=False)
    """What is waited for still."""

    def __post_init__(self) -> None:
        self.pending = {key for key, row in self.rows.items() if self.waits_for(row)}

    @property
    def is_over(self) -> bool:
        return not self.pending

    def waits_for(self, row: SentRow) -> bool:
        return row.state in NO_VERDICT_YET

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
    """Over when every message has what is waited for, or cannot get it any more."""

    session: str
    gid: Gid
    until: str

    def waits_for(self, row: SentRow) -> bool:
        if self.until == "delivered":
            return row.state in NO_RECEIPT_YET
        if self.until == "final":
            return row.recalling
        return row.answered_by is None and row.answer != ENDED and row.state not in NO_ANSWER_COMES

    def result(self) -> Accepted | WaitResult:
        return WaitResult(tuple(self.rows.values()), (), 0)


class _HasOwner(Protocol):
    @property
    def call(self) -> int: ...
    @property
    def session(self) -> str: ...
    @property
    def gid(self) -> Gid: ...


C = TypeVar("C", bound=_HasOwner)


class _Open(Generic[C]):
    """Open calls of one sort, by number and by the entity whose they are; the one that waits longest first."""

    def __init__(self) -> None:
        self._calls: dict[int, C] = {}
        self._of: dict[Gid, dict[int, C]] = {}

    def __contains__(self, number: int) -> bool:
        return number in self._calls

    def add(self, call: C) -> None:
        self._calls[call.call] = call
        self._of.setdefault(call.gid, {})[call.call] = call

    def end(self, number: int) -> C | None:
        call = self._calls.pop(number, None)
        if call is not None:
            of_gid = self._of[call.gid]
            del of_gid[number]
            if not of_gid:
                del self._of[call.gid]
        return call

    def of(self, gid: Gid) -> list[C]:
        return list(self._of.get(gid, {}).values())

    def of_session(self, session: str) -> list[C]:
        return [call for call in self._calls.values() if call.session == session]


class CallRegistry:
    """The waiting calls of this host's clients."""

    def __init__(self) -> None:
        self._waits: _Open[WaitCall] = _Open()
        self._pulls: _Open[PullCall] = _Open()
        self._handouts: _Open[HookDeliveryCall] = _Open()
        self._sends: dict[int, SendCall] = {}
        self._new: list[SendCall] = []
        """Sends that were asked for just now: those that wait for nothing end with how their messages lie then."""
        self._for: dict[Key, list[SendCall]] = {}
        """The calls that wait for something about each message sent from here."""

    def add_send(self, send: SendCall) -> None:
        """Wait for the verdicts of a send; over when all that came together is decided, if they are there."""
        self._sends[send.call] = send
        self._watch(send)
        if send.is_over:
            self._new.append(send)

    def settle(self) -> list[Action]:
        """End what waits for nothing."""
        new, self._new = self._new, []
        over = [send for send in new if send.is_over and send.call in self._sends]
        for send in over:
            self._end_send(send)
        return [Resolve(send.call, send.result()) for send in over]

    def end_sends_of(self, key: Key) -> list[int]:
        """The calls that wait for the verdict of a message that could not even be recorded."""
        calls = [send.call for send in self._for.get(key, ()) if send.call in self._sends]
        for call in calls:
            self._unwatch(self._sends.pop(call))
        return calls

    def add_wait(self, wait: WaitCall) -> None:
        self._waits.add(wait)
        self._watch(wait)

    def add_pull(self, pull: PullCall) -> None:
        self._pulls.add(pull)

    def add_handout(self, handout: HookDeliveryCall) -> None:
        self._handouts.add(handout)

    def end(self, call: int) -> None:
        ended = self._waits.end(call) or self._sends.pop(call, None)
        if ended is not None:
            self._unwatch(ended)
        self._pulls.end(call)
        self._handouts.end(call)

    def end_session(self, session: str) -> None:
        for calls in (self._waits, self._pulls, self._handouts):
            for call in calls.of_session(session):
                self.end(call.call)

    def answer_wait(self, gid: Gid, re: MsgId | None, by: Gid) -> WaitCall | None:
        """The call of `gid` that waits for an answer to `re` by the one whom it was sent to."""
        return next((wait for wait in self.answer_waits_of(gid) if (re, by) in wait.rows), None)

    def answer_waits_of(self, gid: Gid) -> list[WaitCall]:
        """The open calls of `gid` that wait for answers."""
        return [wait for wait in self._waits.of(gid) if wait.until == "answer"]

    def pulls_of(self, gid: Gid) -> list[PullCall]:
        """The open pulls of `gid`, the one that waits longest first."""
        return self._pulls.of(gid)

    def handouts_of(self, gid: Gid) -> list[HookDeliveryCall]:
        """The open calls by which the agent `gid` takes messages, the one that waits longest first."""
        return self._handouts.of(gid)

    def listener(self, gid: Gid, sender: Gid) -> WaitCall | None:
        """The call of `gid` that waits for an answer and can be shown a question of `sender`: best his own brief's."""
        waits = self.answer_waits_of(gid)
        return next((w for w in waits if any(to == sender for _, to in w.rows)), waits[0] if waits else None)

    def is_open(self, call: int) -> bool:
        """True for any call whose result is still to be decided."""
        return any(call in calls for calls in (self._waits, self._pulls, self._handouts, self._sends))

    def is_waiting(self, call: int) -> bool:
        return call in self._waits

    def pull_for(self, gid: Gid, sender: Gid) -> PullCall | None:
        """The pull of `gid` that is open and takes mail of `sender`; the one that waits longest."""
        return next((pull for pull in self._pulls.of(gid) if pull.sender in (None, sender)), None)

    def over_already(self, wait: WaitCall) -> list[Action]:
        """End a call that has nothing to wait for."""
        if not wait.is_over or wait.call not in self._waits:
            return []
        self.end(wait.call)
        return [Resolve(wait.call, wait.result())]

    def is_pulling(self, call: int) -> bool:
        return call in self._pulls

    def nothing_there(self, call: int) -> list[Action]:
        """End a pull that does not wait and found nothing."""
        self.end(call)
        return [Resolve(call, Offered((), 0))]

    def on_sent_changed(self, key: Key, row: SentRow) -> list[Action]:
        """A sent message changed: calls that waited for just that are over."""
        over: list[Action] = []
        for call in tuple(self._for[key]) if key in self._for else ():
            call.changed(key, row)
            if call.is_over:
                self._end_send(call)
                over.append(Resolve(call.call, call.result()))
        return over

    # --- inside

    def _end_send(self, call: SendCall) -> None:
        if self._sends.pop(call.call, None):
            self._unwatch(call)
        else:
            self.end(call.call)

    def _watch(self, call: SendCall) -> None:
        for key in call.rows:
            self._for.setdefault(key, []).append(call)

    def _unwatch(self, call: SendCall) -> None:
        for key in call.rows:
            calls = self._for[key]
            if len(calls) > 1:
                calls.remove(call)
            else:
                del self._for[key]
