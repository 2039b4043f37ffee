"""Persistent jobs that survive restarts: delayed sends, and reminders about unanswered messages.

    (none) ──send --after──► scheduled ──due──► sent as if it had just been requested
                                 └──cancel──► recalled
    sent ──send --remind──► scheduled ──due──► reminder to the sender, unless it has an outcome

Invariants:
1. A delayed message is built when it is due. Its lifetime starts then, and the conditions at that time decide its
   outcome. Its id, trace, hop depth and worktree snapshot come from the turn that scheduled it. Until then it has an
   unassigned outbox row, so it can be awaited and have a key. The messages of one request are sent or ended together.
2. Each job runs once: it is deleted in the transaction that records its result. A job that fell due while the daemon
   was down runs at start-up. A message to another host then waits up to 10 s for the first broker session. If there
   is no link, it is queued (`core.outbound.backlog`) unless it is `live`.
3. If a due message cannot be sent, it fails, and its sender gets a one-line warning, as for a reminder.
4. A message that fell due before the store was restored may have been sent already, so it is `unconfirmed`, and
   its sender is warned.
5. Any other message of a restored store may have been cancelled, so its row has the reason `restored`. It is not sent
   until the operator releases it (`core.control.pause`), and expires as if it had been sent when it was due.
"""

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.fleet.roster import Roster, Target
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, DropJob, Fail, RecordJob, RecordSent
from fleettrio.core.model.calls import NO_CALL, CallRegistry, SendCall
from fleettrio.core.model.depth import HopContext
from fleettrio.core.model.envelopes import GatewayIdentity, message
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.outcome import may_get_reply
from fleettrio.core.model.requests import ScheduleRequested, SendRequested
from fleettrio.core.model.rows import Entity, InboxRow, ScheduledJob, SentRow, SentState
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.outbound.pool import Pools
from fleettrio.core.outbound.send import Sender
from fleettrio.core.outbound.stored_send import load_request, restore_send, store_send
from fleettrio.core.state.clock_guard import LEDGER_LOST, RESTORED, ClockGuard
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.outbox import Outbox
from fleettrio.errors import FAILED, MalformedEnvelope
from fleettrio.ids import Gid, MsgId, Now, Seconds, TraceId, WallMs, short_id
from fleettrio.wire.envelope import Kind, default_lifetime_ms, encode_envelope
from fleettrio.wire.gids import GATEWAY_SALT, new_msg_id
from fleettrio.wire.plain import dump_plain
from fleettrio.wire.signing import VerifiedEnvelope

SEND, REMIND = "send", "remind"
MAX_JOBS = 1_000
UNDO_RETRY_S = 5.0
FIRST_SESSION_S = 10.0


class Scheduler:
    """Stores scheduled jobs and runs them when they are due. Iterating yields the pending jobs."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        outbound: Sender,
        pools: Pools,
        link: BrokerLink,
        inbox: Inbox,
        outbox: Outbox,
        calls: CallRegistry,
        loader: RowLoader,
        timers: Timers,
        clock_guard: ClockGuard,
        jobs: Iterable[ScheduledJob],
    ) -> None:
        self._me = me
        self._roster = roster
        self._outbound = outbound
        self._pools = pools
        self._link = link
        self._first_session_deadline = Seconds(0.0)
        self._inbox = inbox
        self._outbox = outbox
        self._calls = calls
        self._loader = loader
        self._timers = timers
        self._clock_guard = clock_guard
        self._jobs: dict[MsgId, ScheduledJob] = {}
        self._sends: dict[MsgId, ScheduledJob] = {}
        """The job of each scheduled message."""
        for job in jobs:
            self._remember(job)
        self.handlers: Handlers = {ScheduleRequested: self._on_requested}
        self.timer_handlers: TimerHandlers = {"due": self._on_due}

    def __iter__(self) -> Iterator[ScheduledJob]:
        return iter(self._jobs.values())

    def due_at(self, row: SentRow) -> WallMs:
        """Return when a scheduled message is due. For any other, return when it reached its state."""
        job = self._sends.get(row.msg_id)
        return job.at if job else row.at

    def body(self, row: SentRow) -> bytes | None:
        """Return the body of a scheduled message, or None for any other."""
        job = self._sends.get(row.msg_id)
        try:
            return bytes(load_request(job.request)["body"]) if job else None
        except MalformedEnvelope:
            return None

    def requests(self) -> list[list[SentRow]]:
        """Return the rows of each scheduled send, earliest first."""
        jobs = sorted((job for job in self._jobs.values() if job.what == SEND), key=lambda job: job.at)
        return [rows for job in jobs if (rows := self._rows(job))]

    def held(self) -> list[SentRow]:
        """Return the scheduled messages that wait for the operator's release, earliest first."""
        return [row for rows in self.requests() for row in rows if row.reason == RESTORED]

    def release(self, now: Now) -> tuple[list[Action], int]:
        """Release the held messages, and count them. Those that are overdue are sent at once."""
        rows = self.held()
        for row in rows:
            self._arm(self._sends[row.msg_id], now)
        return [action for row in rows for action in self._outbox.set_scheduled_hold(row, "", now)], len(rows)

    def together_with(self, row: SentRow) -> list[SentRow]:
        """Return the rows of the request that scheduled `row`, or none if it is not scheduled."""
        job = self._sends.get(row.msg_id)
        return self._rows(job) if job else []

    def start(self, now: Now) -> list[Action]:
        """Arm the timers, and add the rows that earlier releases did not store."""
        self._first_session_deadline = Seconds(now.mono + FIRST_SESSION_S)
        actions: list[Action] = []
        for job in (job for job in self._jobs.values() if job.what == SEND):
            actions += self._add_rows(job, now, RESTORED if job.made_at < self._clock_guard.store_created_at else "")
        return [*actions, *self.session_opened(now)]

    def session_opened(self, now: Now) -> list[Action]:
        """Re-arm all timers, so that jobs that were waiting for a broker session run now."""
        for job in self._jobs.values():
            self._arm(job, now)
        return []

    def send(self, event: SendRequested, now: Now, scheduled: Sequence[SentRow] = ()) -> list[Action]:
        """Send a message or queue a pool task now, and schedule the reminder that the request asks for."""
        if event.any:
            return self._pools.submit(event, now)
        return self._add_reminder(event, self._outbound.send(event, now, scheduled), now)

    def cancel(self, row: SentRow, now: Now) -> list[Action]:
        """Cancel the request that scheduled `row`, if it is still scheduled."""
        job = self._sends.get(row.msg_id)
        if job is None:
            return []
        return [*self._add_rows(job, now), *self._drop(job), *self._end(job, SentState.RECALLED, now)]

    def _add_reminder(self, event: SendRequested, actions: list[Action], now: Now) -> list[Action]:
        """Return the `actions` of a send, extended by a reminder if one was requested and the send was accepted."""
        if event.remind_ms is None or not actions:  # a repeated key sends nothing
            return actions
        if any(isinstance(action, Fail) and action.call == event.call for action in actions):
            return actions
        targets = [self._roster.resolve(address) for address in event.to]
        keys = [
            [msg_id, target.gid]
            for msg_id, target in zip(event.msg_ids, targets, strict=True)
            if isinstance(target, Target)
        ]
        step = event.step or self._outbound.next_hop(self._roster.entities[event.sender])
        request = {"keys": keys, "depth": step.depth, "trace": step.trace_id or event.trace_id}
        return [*actions, *self._record(event.sender, REMIND, event.msg_ids[0], event.remind_ms, request, now)]

    def undo_record(self, action: RecordJob, _: Now) -> None:
        """Forget a job that the store failed to record."""
        self._drop(action.row)

    def undo_drop(self, action: DropJob, now: Now) -> None:
        """Restore a job that the store failed to delete, and run it again after a delay."""
        self._remember(action.row)
        self._timers.set(("due", action.row.id), Seconds(now.mono + UNDO_RETRY_S))

    # --- internals

    def _on_requested(self, event: ScheduleRequested, now: Now) -> list[Action]:
        send, keys = event.send, self._outbound.keys
        replayed = keys.replay_by_address(send, ",".join(send.to)) if send.any else keys.replay(send, send.to)
        if replayed is not None:
            return replayed
        found = (self._pools.check(send, now) or []) if send.any else self._outbound.recipients.resolve(send)
        if isinstance(found, Fail):
            return [found]
        if error := self._outbound.recipients.check_releases(send.call, found, now):
            return [error]
        if len(self._jobs) >= MAX_JOBS:
            text = f"this host has reached its limit of {MAX_JOBS} scheduled messages and reminders"
            return [Fail(send.call, FAILED, "too-many", text, "fleettrio cancel ID")]
        step = send.step or self._outbound.next_hop(self._roster.entities[send.sender])
        request = store_send(send, step, {target.gid: self._roster.repo_and_head(target.gid) for target in found})
        actions = self._record(send.sender, SEND, send.msg_ids[0], event.after_ms, request, now)
        job = self._jobs[send.msg_ids[0]]
        actions += self._add_rows(job, now)
        rows = {row.key: row for row in self._rows(job)}
        self._calls.add_send(SendCall(send.call, rows))
        keyed = keys.register(send.key, send.sender, rows)
        return [*actions, keyed] if keyed else actions

    def _record(
        self, sender: Gid, kind: str, job_id: MsgId, after_ms: int, request: dict[str, Any], now: Now
    ) -> list[Action]:
        job = ScheduledJob(
            id=job_id, what=kind, at=WallMs(now.wall + after_ms), sender=sender, made_at=now.wall,
            request=dump_plain(request),
        )  # fmt: skip
        self._remember(job)
        self._arm(job, now)
        return [RecordJob(job)]

    def _remember(self, job: ScheduledJob) -> None:
        self._jobs[job.id] = job
        self._sends.update(dict.fromkeys(_message_ids(job), job))

    def _drop(self, job: ScheduledJob) -> list[Action]:
        self._jobs.pop(job.id, None)
        for msg_id in _message_ids(job):
            self._sends.pop(msg_id, None)
        self._timers.cancel(("due", job.id))
        return [DropJob(job)]

    def _rows(self, job: ScheduledJob) -> list[SentRow]:
        return [row for msg_id in _message_ids(job) if (row := self._outbox.rows.get((msg_id, self._me.gid)))]

    def _add_rows(self, job: ScheduledJob, now: Now, reason: str = "") -> list[Action]:
        """Create the rows of a scheduled send unless it has them. A store failure may have rolled them back."""
        if self._rows(job) or job.sender not in self._roster.entities:
            return []
        try:
            send = restore_send(job, load_request(job.request), now)
        except MalformedEnvelope:
            return []
        assert send.step is not None
        actions: list[Action] = []
        addresses = [{"pool": ",".join(send.to)}] if send.any else [{"to": to} for to in send.to]
        for msg_id, address in zip(send.msg_ids, addresses, strict=True):
            row = self._outbound.unassigned_row(send, msg_id, send.step, now, state=SentState.SCHEDULED, **address)
            expires_at = WallMs(job.at + row.expires_at - row.ts)  # keeps the row in the store
            row = msgspec.structs.replace(row, ts=job.made_at, at=job.made_at, expires_at=expires_at, reason=reason)
            self._outbox.accept(row, now)
            actions.append(RecordSent(row))
        return actions

    def _end(self, job: ScheduledJob, state: SentState, now: Now, reason: str = "", detail: str = "") -> list[Action]:
        actions: list[Action] = []
        for row in self._rows(job):
            actions += self._outbox.end_queued(row, state, now, reason, detail)
            if state is SentState.UNCONFIRMED:  # its recipient is not known, so no reply can be matched to it
                actions += self._outbox.give_up_reply(self._outbox.latest(row), now)
        return actions

    def _arm(self, job: ScheduledJob, now: Now) -> None:
        self._timers.set(("due", job.id), at_wall(job.at, now))

    def _on_due(self, name: tuple[str, ...], now: Now) -> list[Action]:
        job = self._jobs.get(MsgId(name[0]))
        if job is None:
            return []
        if now.wall < job.at:  # the wall clock was set back after the timer was armed
            self._arm(job, now)
            return []
        held = next((row for row in self._rows(job) if row.reason == RESTORED), None)
        if held and not self._may_have_run(job, now):
            if held.expires_at <= now.wall:
                return [*self._drop(job), *self._end(job, SentState.EXPIRED, now)]
            self._timers.set(("due", job.id), at_wall(held.expires_at, now))
            return []
        if self._waits_for_session(job, now):
            self._timers.set(("due", job.id), self._first_session_deadline)
            return []
        dropped = self._drop(job)
        if job.sender not in self._roster.entities:
            return [*dropped, *self._end(job, SentState.RECALLED, now)]
        try:
            request = load_request(job.request)
        except MalformedEnvelope:
            return [*dropped, *self._end(job, SentState.FAILED, now, "damaged")]
        return [*dropped, *(self._send_now if job.what == SEND else self._remind)(job, request, now)]

    def _may_have_run(self, job: ScheduledJob, now: Now) -> bool:
        return job.at < self._clock_guard.store_created_at <= now.wall

    def _waits_for_session(self, job: ScheduledJob, now: Now) -> bool:
        """Return whether the job needs the broker and should keep waiting for the first session since start-up."""
        if self._link.is_standalone or self._link.opened_at is not None:
            return False
        targets = map(self._roster.scheduled_for, self._rows(job))
        needs_broker = any(target and self._roster.needs_broker(target.host) for target in targets)
        return needs_broker and now.mono < self._first_session_deadline

    def _send_now(self, job: ScheduledJob, request: dict[str, Any], now: Now) -> list[Action]:
        actions, step = self._add_rows(job, now), HopContext(request["depth"], TraceId(request["trace"]))
        if self._may_have_run(job, now):
            text = f"scheduled message {short_id(job.id)} was due before the store was restored; not sending it again"
            actions += self._end(job, SentState.UNCONFIRMED, now, LEDGER_LOST)
            return [*actions, *self._warn_sender(job, text, step, now)]
        for action in self.send(restore_send(job, request, now), now, self._rows(job)):
            if isinstance(action, Fail) and action.call == NO_CALL:
                text = f"scheduled message {short_id(job.id)} could not be sent: {action.message}"
                actions += [RecordSent(row, row, body=request["body"]) for row in self._rows(job)]
                actions += self._end(job, SentState.FAILED, now, action.reason, action.message)
                actions += self._warn_sender(job, text, step, now)
            else:
                actions.append(action)
        return actions

    def _remind(self, job: ScheduledJob, request: dict[str, Any], now: Now) -> list[Action]:
        keys = [(MsgId(msg_id), Gid(gid)) for msg_id, gid in request["keys"]]
        step = HopContext(request["depth"], TraceId(request["trace"]))

        def then(_: Sequence[InboxRow | None], sent: Sequence[SentRow | None], now: Now) -> list[Action]:
            unanswered = [r for r in sent if r and may_get_reply(r)]
            if not unanswered:
                return []
            names = ", ".join(self._roster.address(r.gid, r.to_host) for r in unanswered)
            minutes = round((now.wall - job.made_at) / 60_000)
            text = f"no answer to {short_id(job.id)} from {names} after {minutes} min"
            return self._warn_sender(
                job, f"{text}; run `fleettrio show {short_id(job.id)}` to see its status", step, now
            )

        return self._loader.look_up((), keys, then, now)

    def _warn_sender(self, job: ScheduledJob, text: str, step: HopContext, now: Now) -> list[Action]:
        """Deliver a one-line warning from this gateway to the job's sender."""
        step = HopContext(step.depth, step.trace_id or TraceId(job.id.replace("-", "")))
        return self.warn(job.sender, f"{job.what} {job.id}", text, step, now)

    def warn(
        self, to: Gid, cause: str, text: str, step: HopContext, now: Now, *, subject: str = "", re: MsgId | None = None
    ) -> list[Action]:
        """Deliver a warning from this gateway, in the trace of `step`. `cause` makes its id unique.

        With a `subject` (`core.model.notices`), or for the operator, it lasts as long as a reply.
        """
        assert step.trace_id
        if to not in self._roster.entities:
            return []
        gateway = Entity(gid=self._me.gid, name="gateway", salt=GATEWAY_SALT)
        seed = hashlib.blake2b(cause.encode(), digest_size=10).digest()
        envelope = message(
            self._me,
            Kind.SEND,
            gateway,
            to,
            msg_id=new_msg_id(now.wall, seed),
            trace_id=step.trace_id,
            expires_in_ms=default_lifetime_ms(Kind.REPLY if subject or to == self._me.human else Kind.SEND),
            now=now,
            re=re,
            depth=step.depth,
            intent="warning",
            wants_reply=False,
        )
        body = text.encode()
        header = encode_envelope(envelope)
        return self._inbox.intake.receive(
            VerifiedEnvelope.of_neighbour(envelope, header, body), to, now, subject=subject
        )


def _message_ids(job: ScheduledJob) -> list[MsgId]:
    """Return the ids of the messages that a job sends."""
    try:
        return load_request(job.request)["ids"] if job.what == SEND else []
    except MalformedEnvelope:
        return [job.id]
