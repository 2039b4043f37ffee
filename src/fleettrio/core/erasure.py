"""Erase the text of messages, on this host and on those that they were sent to.

    requested ──the store and the files are clean──► scrubbed
    each other host:  waiting ──it reports that it has scrubbed──► confirmed

Rules:
1. An erasure names a message by its id and its origin. A host can name only itself as the origin on another host, so
   it cannot erase or block the messages of others.
2. An erasure is stored before anything is removed, and outlives the message. One that arrives later is not delivered,
   and its text is not stored (`daemon.store.erasing`).
3. A host confirms only after scrubbing. It is asked until it does: whenever it comes online, and with backoff between.
4. Until the first erasure, messages pay nothing for this: the delivery policy is added only then.
"""

import contextlib
import hashlib
import itertools
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Annotated, Any

import msgspec

from fleettrio.core.control.rpc import ProcedureError, Response, Rpc
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import End
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.rate_limit import RateLimiter
from fleettrio.core.inbound.tombstones import RECALL_RATE
from fleettrio.core.model.actions import Action, AppendJournal, RecordErasure, Resolve, Scrub
from fleettrio.core.model.endings import end_reason
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.events import Event
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.requests import Request
from fleettrio.core.model.rows import ERASED, SIZE_SEPARATOR, Erasure, InboxRow, InboxState, SentRow, Source
from fleettrio.core.model.timers import HostRetries, Timers
from fleettrio.core.outbound.handoffs import handoffs_of, without_details
from fleettrio.core.state.outbox import Outbox, may_have_copy
from fleettrio.core.state.outcomes import OTHER_COPY
from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import HostId, MsgId, Now, Seconds, TraceId
from fleettrio.states import ERASED_TEXT
from fleettrio.wire.files import contents_of
from fleettrio.wire.gids import is_msg_id, new_msg_id
from fleettrio.wire.kinds import MESSAGE_KINDS, Kind

PROCEDURE = "erase"
FIRST_RETRY_S, MAX_RETRY_S = 0.2, 600.0
MAX_CALLS = 16
"""The number of erasures that one host is asked about at a time."""
MAX_KEPT = 64

Name = tuple[MsgId, HostId]


class EraseRequested(Request, frozen=True):
    """Erase the messages of these rows. Cancel the sent ones first."""

    rows: tuple[InboxRow | SentRow, ...]


class Scrubbed(Event, frozen=True):
    """This host's store and files no longer have a message's text, although the files in `kept` may."""

    name: Name
    kept: tuple[str, ...] = ()


class ScrubFailed(Event, frozen=True):
    """The text of the unscrubbed messages may still be on this host's disk."""

    error: str


class _Call(msgspec.Struct):
    id: MsgId
    files: bytes = b""


class _Result(msgspec.Struct):
    erased: bool
    kept: Annotated[list[str], msgspec.Meta(max_length=MAX_KEPT)] = []
    error: str = ""


def origin_of(row: InboxRow | SentRow, me: HostId) -> HostId:
    """Return the host that sent a message."""
    return row.from_host if isinstance(row, InboxRow) else me


def redacted[R: (InboxRow, SentRow)](row: R) -> R:
    """Return a row without its preview, and without what agents have said about it, which may quote it."""
    if row.kind not in MESSAGE_KINDS:
        return row
    detail = row.detail if row.reason == OTHER_COPY or end_reason("", row.detail) else ""  # these stand for reasons
    row = msgspec.structs.replace(row, detail=detail, progress="", waits_for=row.waits_for and ERASED_TEXT)
    if isinstance(row, InboxRow):
        return row
    about = f"{ERASED_TEXT}{SIZE_SEPARATOR}{row.preview_and_size[1]}"
    return msgspec.structs.replace(row, about=about, handoffs=without_details(row))


class Erasures:
    """Records erasures, keeps their messages from being delivered, and follows them to the other hosts."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        inbox: Inbox,
        outbox: Outbox,
        rpc: Rpc,
        timers: Timers,
        retries: HostRetries,
        trace_id: TraceId,
        restored: Iterable[Erasure],
        *,
        on_first: Callable[[], None],
    ) -> None:
        self.records = {erasure.name: erasure for erasure in restored}
        self.problems: dict[tuple[Name, HostId], str] = {}
        """Why a host, which may be this one, last failed to erase a message."""
        self._me = me
        self._roster = roster
        self._inbox = inbox
        self._outbox = outbox
        self._rpc = rpc
        self._timers = timers
        self._trace_id = trace_id
        self._on_first = on_first
        self._limiter = RateLimiter(RECALL_RATE)
        self._retries = retries
        self._numbers = itertools.count()
        self._unstored: set[Name] = set()
        rpc.register(PROCEDURE, self._serve)
        self.handlers: Handlers = {EraseRequested: self._erase, Scrubbed: self._scrubbed, ScrubFailed: self._failed}
        retries.on_return(self._ask_now)
        self.timer_handlers: TimerHandlers = {"erase": lambda name, now: self._ask(HostId(name[0]), now)}

    def of(self, row: InboxRow | SentRow) -> Erasure | None:
        """Return the erasure of a row's message, if there is one."""
        return self.records.get((row.msg_id, origin_of(row, self._me.host))) if self.records else None

    def unscrubbed(self) -> list[Erasure]:
        return [erasure for erasure in self.records.values() if not erasure.is_scrubbed]

    def check(self, row: InboxRow, _now: Now) -> End | None:
        """End an erased message. It fails if its sender did not ask for that, so that the sender is told."""
        if (erasure := self.of(row)) is None:
            return None
        return End(InboxState.RECALLED if erasure.by_sender else InboxState.FAILED, ERASED)

    def start(self, now: Now) -> list[Action]:
        """Resume after a restart or a store failure."""
        names, self._unstored = sorted(self._unstored), set()
        actions = [action for name in names for action in self._record(self.records[name], now)]
        for host in sorted({host for erasure in self.records.values() for host in erasure.waiting}):
            self._ask_now(host, now)
        return [*actions, Scrub()] if self.records else []

    def undo(self, action: RecordErasure, _now: Now) -> None:
        """Keep an erasure that could not be stored, and store it when that is possible again."""
        self._unstored.add(action.row.name)

    # --- on this host

    def _erase(self, event: EraseRequested, now: Now) -> list[Action]:
        me, actions = self._me.host, list[Action]()
        for stored in event.rows:
            row = self._outbox.latest(stored) if isinstance(stored, SentRow) else stored
            origin = origin_of(row, me)
            erasure = self.of(row) or Erasure(row.msg_id, origin, now.wall, row.files, by_sender=origin == me)
            if isinstance(row, SentRow):
                self._outbox.replace(redacted(row))
                waiting = self._holders(row).union(erasure.waiting).difference(erasure.confirmed, (me,))
                erasure = msgspec.structs.replace(erasure, waiting=tuple(sorted(waiting)))
            if not self.of(row):
                actions.append(AppendJournal(ERASED, row.msg_id, None, row.trace_id, origin, "", ""))
            actions += self._record(erasure, now)
            for host in erasure.waiting:
                self.problems.pop((erasure.name, host), None)
                self._ask_now(host, now)
            self.problems.pop((erasure.name, me), None)
        return [*actions, Scrub(), Resolve(event.call, None)]

    def _holders(self, row: SentRow) -> set[HostId]:
        """Return the hosts of this fleet that may have a message."""
        roster = self._roster
        if row.kind == Kind.COORD:
            return set()
        if row.is_head:  # any host may have a member that this one did not know
            return {host for host in roster.fleet_hosts if roster.needs_broker(host) and not roster.is_cut_off(host)}
        never_left = row.is_unassigned or (row.said_by is Source.OWN and not may_have_copy(row) and not row.wire_leaf)
        return {handoff.host for handoff in handoffs_of(row)} | (set() if never_left else {row.to_host})

    def _record(self, erasure: Erasure, now: Now) -> list[Action]:
        """Store an erasure, and end the copies of its message that are queued here."""
        if not self.records:
            self._on_first()
        self.records[erasure.name] = erasure
        ledger, actions = self._inbox.ledger, list[Action]([RecordErasure(erasure)])
        for row in [row for row in ledger.rows.values() if row.msg_id == erasure.msg_id and row.kind in MESSAGE_KINDS]:
            if (end := self.check(row, now)) and row.state is InboxState.WAITING:
                actions += ledger.finish_undelivered(row, now, end.state, end.reason)
                actions += [*self._inbox.intake.reply_failed(row, ERASED, now), *ledger.check_full(row.gid, now)]
        return actions

    def _scrubbed(self, event: Scrubbed, now: Now) -> list[Action]:
        self.problems.pop((event.name, self._me.host), None)
        erasure = _with_kept(self.records[event.name], self._me.host, event.kept)
        return self._record(msgspec.structs.replace(erasure, is_scrubbed=True), now)

    def _failed(self, event: ScrubFailed, _now: Now) -> list[Action]:
        self.problems |= {(erasure.name, self._me.host): event.error for erasure in self.unscrubbed()}
        return []

    # --- between hosts

    def _ask_now(self, host: HostId, now: Now) -> None:
        """Ask a host at once about the erasures that it has yet to confirm."""
        if any(host in erasure.waiting for erasure in self.records.values()):
            self._retries.reset(("erase", host))
            self._timers.set(("erase", host), now.mono)

    def _ask(self, host: HostId, now: Now) -> list[Action]:
        due = [erasure for erasure in self.records.values() if host in erasure.waiting]
        if not due:
            return []
        self._retries.back_off(("erase", host), FIRST_RETRY_S, MAX_RETRY_S, now)
        actions: list[Action] = []
        for erasure in due[:MAX_CALLS]:
            seed = f"{self._me.gid} {erasure.msg_id} {next(self._numbers)}".encode()
            msg_id = new_msg_id(now.wall, hashlib.blake2b(seed, digest_size=10).digest())
            args, then = {"id": erasure.msg_id, "files": erasure.files}, partial(self._answered, erasure.name, host)
            actions += self._rpc.call(host, PROCEDURE, args, then, now, msg_id=msg_id, trace_id=self._trace_id)
        return actions

    def _answered(self, name: Name, host: HostId, response: Response, now: Now) -> list[Action]:
        erasure, result = self.records[name], _Result(False, error=response.error if response.reached else "")
        if host not in erasure.waiting:
            return []
        with contextlib.suppress(msgspec.ValidationError):
            result = msgspec.convert(response.value, _Result)
        self.problems[name, host] = result.error
        if not result.erased:
            return []
        del self.problems[name, host]
        waiting = tuple(other for other in erasure.waiting if other != host)
        erasure = msgspec.structs.replace(erasure, waiting=waiting, confirmed=(*erasure.confirmed, host))
        actions = self._record(_with_kept(erasure, host, result.kept), now)
        self._retries.reset(("erase", host))
        self._timers.set_if_earlier(("erase", host), Seconds(now.mono + FIRST_RETRY_S))
        return actions

    def _serve(self, host: HostId, args: Mapping[str, Any], now: Now) -> tuple[Any, list[Action]]:
        try:
            call = msgspec.convert(args, _Call)
            contents_of(call.files)
        except (msgspec.ValidationError, MalformedEnvelope) as error:
            raise ProcedureError(f"invalid arguments: {error}") from None
        if not is_msg_id(call.id):
            raise ProcedureError("invalid arguments: `id` is not a message id")
        if erasure := self.records.get((call.id, host)):
            problem = self.problems.get((erasure.name, self._me.host), "")
            return {"erased": erasure.is_scrubbed, "kept": erasure.kept_on(self._me.host), "error": problem}, []
        if not self._limiter.try_consume(host, now.wall):
            raise ProcedureError(f"{host} has asked for too many erasures")
        erasure = Erasure(call.id, host, now.wall, call.files, by_sender=True)
        noted = AppendJournal(ERASED, call.id, None, None, host, "", "")
        return {"erased": False}, [*self._record(erasure, now), noted, Scrub()]


def _with_kept(erasure: Erasure, host: HostId, paths: Iterable[str]) -> Erasure:
    return msgspec.structs.replace(erasure, kept=(*erasure.kept, *[f"{host} {path}" for path in paths][:MAX_KEPT]))
