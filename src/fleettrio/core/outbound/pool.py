"""Queue the tasks of `send --any` on this host, and hand each to one free member of its pool.

    queued ──a member is free──► sent to that member, like any message ──► its outcome
      ▲ └──► expired, recalled           │
      └──it provably did not arrive, or──┘
         its attempt failed and it has more (`core.outbound.attempts`)

A task has one id and one outbox row. The row is addressed to this gateway while the task is queued, and moves to the
member that gets it. A job holds the request for as long as the task may be handed out again.

Invariants:
1. A task returns to the queue only if no copy of it can be delivered any more: a timeout never suffices.
2. A task that has waited in a member's inbox for `OVERDUE_S` is withdrawn with a recall, if a member that is known to
   be running has nothing to do (`Members.share`). One that a client has fetched and not returned stays, so that it is
   still redelivered there. So does one whose files are on their way. It waits longer each time before it goes back to
   an earlier member. A task with attempts also leaves a client that has fetched it and is disconnected, once that
   client's host has ended it.
3. A task that has left a member ends as soon as no other can take it (`core.outbound.takers`).
4. A task whose publish has no result, or that the broker lost, is resent to the same member.
5. The wait for the reply to an `unconfirmed` task ends when its member is seen not to work on it, so that a batch
   ends.
6. A queued task fails once a revocation has cut off every member that its pool has, or had when the task was sent.
"""

import bisect
import hashlib
import heapq
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from fleettrio.core.fleet.link import BROKER_REJECTED
from fleettrio.core.fleet.links import send_failure
from fleettrio.core.fleet.roster import Roster, Target, UnknownRecipient
from fleettrio.core.inbound.intake import DEFAULT_PRIORITY
from fleettrio.core.inbound.loop_guard import LOOP
from fleettrio.core.model.actions import Action, DropJob, Fail, RecordJob, RecordSent
from fleettrio.core.model.calls import AWAITING_CONFIRM, NO_CALL, CallRegistry, SendCall
from fleettrio.core.model.endings import SESSION_ENDED, SESSION_ENDED_DETAIL
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.outcome import has_failed
from fleettrio.core.model.requests import RetryRequested, SendRequested
from fleettrio.core.model.rows import NOT_FRESH, ScheduledJob, SentRow, SentState, Source
from fleettrio.core.model.timers import Timers
from fleettrio.core.outbound.attempts import ended_as_last_attempt, has_attempts_left, is_failed_attempt
from fleettrio.core.outbound.handoffs import attempts_of, handoffs_of, leaving
from fleettrio.core.outbound.late_replies import LateReplies
from fleettrio.core.outbound.pool_members import HOLD_S, Members
from fleettrio.core.outbound.send import Sender
from fleettrio.core.outbound.stored_send import load_request, restore_send, store_send
from fleettrio.core.outbound.takers import Needs, Takers, replaced_leaf
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.open_requests import awaits_reply
from fleettrio.core.state.outbox import SLOW_LINK, Outbox
from fleettrio.core.state.outcomes import is_open, refusal_reason
from fleettrio.errors import FAILED, USAGE, MalformedEnvelope
from fleettrio.ids import Gid, HostId, MsgId, Now, Seconds
from fleettrio.wire.files import FILES_QUOTA
from fleettrio.wire.gids import new_msg_id
from fleettrio.wire.kinds import longest_lifetime_ms
from fleettrio.wire.plain import dump_plain

TASK = "task"
MAX_TASKS, MAX_BYTES = 10_000, 256 * 1024 * 1024
TICK_S = 1.0
OVERDUE_S, MAX_OVERDUE_S = 2.0, 3_600.0
WITHDRAW_AGAIN_S = 10.0
SETTLE_S = 10.0
"""How long after start-up the members' stored statuses may be out of date."""
NO_MEMBER = "no-member"
"""The reason on an undelivered task that no member can take any more."""
STALL_TIMER, STALL_CHECK_S = ("stalls",), 60.0
"""The timer of `core.notify.stalls`, which any task starts."""
_TIMER = ("pools",)
_MEMBER_GONE = ("recipient-gone", "stopped")
_MEMBER_UNFIT = (FILES_QUOTA, NOT_FRESH, "malformed")
"""A host refuses a body above its limit as `malformed`, and reports that only if the message is authentic."""

_Pool = tuple[tuple[str, ...], Gid]
"""The addresses of a pool, and the sender, which is never a member."""
_Rank = tuple[int, MsgId]


class _Task(msgspec.Struct, frozen=True):
    job: ScheduledJob
    pool: _Pool
    rank: _Rank
    needs: Needs
    hosts: frozenset[HostId]
    """Where the members were when the task was sent."""


class _Reserved(msgspec.Struct):
    """The places that one tick has reserved with each member, and the tasks that it recalls."""

    places: Counter[Gid] = msgspec.field(default_factory=Counter)
    recalls: list[SentRow] = []


class Pools:
    """Holds the queue of each pool, and follows each task until it cannot be handed out again."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        members: Members,
        outbound: Sender,
        outbox: Outbox,
        ledger: Ledger,
        calls: CallRegistry,
        timers: Timers,
        jobs: Iterable[ScheduledJob],
        *,
        is_for_task: Callable[[Gid, MsgId], bool],
        withdraw: Callable[[SentRow, MsgId, Now], list[Action]],
    ) -> None:
        self._withdraw = withdraw
        self._is_for_task = is_for_task
        self._me = me
        self._roster = roster
        self.members = members
        self.checked_at = Seconds(0)
        """When the queued tasks were last considered, for views that have only the wall clock."""
        self._takers = Takers(roster, members)
        self.late_replies = LateReplies(
            roster, members, outbox, ledger, timers, is_suspended=lambda: self._is_suspended
        )
        self._outbound = outbound
        self._outbox = outbox
        self._ledger = ledger
        self._calls = calls
        self._timers = timers
        self._tasks: dict[MsgId, _Task] = {}
        self._bytes = 0
        self.queues: dict[_Pool, list[_Rank]] = {}
        """The queued tasks of each pool, in the order in which they are handed out."""
        self._handed_out: dict[MsgId, Seconds] = {}
        """When to check each task that has a member."""
        self._returned: dict[MsgId, None] = {}
        """The queued tasks that have left a member."""
        self._settled_at = Seconds(0.0)
        self._in_doubt: dict[MsgId, SentRow] = {}
        """The `unconfirmed` tasks that await a reply."""
        self._seen: tuple[int, int] | None = None
        """The roster's change counts at the last `hand_out`, or None if something else has changed since."""
        self._is_suspended = False
        for job in jobs:
            self._remember(job)
        self.timer_handlers: TimerHandlers = {_TIMER[0]: self._on_tick, "task-in-doubt": self._on_doubt_timer}

    def start(self, now: Now, restored: Iterable[SentRow] = ()) -> list[Action]:
        """Rebuild the queues from the jobs and the outbox, at start-up and after a store failure."""
        for task in (self._outbox.latest(row) for row in restored if row.pool):
            self._note_doubt(task, now)
            if awaits_reply(task):
                self.members.rests.on_task_changed(task, now)
                self._timers.set_if_unset(STALL_TIMER, Seconds(now.mono + STALL_CHECK_S))
        self.queues, self._handed_out, self._returned, self._is_suspended = {}, {}, {}, False
        self._settled_at = Seconds(now.mono + SETTLE_S)
        self.members.clear()
        self.late_replies.start(now)
        actions = [action for msg_id in list(self._tasks) if not self._row(msg_id) for action in self.release(msg_id)]
        rows = [row for msg_id in {**self._tasks, **self._outbox.tasks} if (row := self._row(msg_id))]
        return [*actions, *(action for row in rows for action in self.on_changed(row, now))]

    # --- requests

    def submit(self, event: SendRequested, now: Now) -> list[Action]:
        """Queue a task. It is handed out at the end of this batch if a member is free."""
        pool = ",".join(event.to)
        if (replayed := self._outbound.keys.replay_by_address(event, pool)) is not None:
            return replayed
        if error := self.check(event, now):
            return [error]
        step = event.step or self._outbound.next_hop(self._roster.entities[event.sender])
        members = self.members.of(event.to, event.sender)
        event = self._outbound.ssh.with_defaults(event, (member.host for member in members))
        row = self._outbound.unassigned_row(event, event.msg_ids[0], step, now, state=SentState.QUEUED, pool=pool)
        announced = {member.gid: self._roster.repo_and_head(member.gid) for member in members if event.worktree}
        request = {**store_send(event, step, announced), "hosts": sorted({one.host for one in members})}
        job = ScheduledJob(
            id=row.msg_id, what=TASK, at=row.expires_at, sender=row.sender, made_at=row.ts, request=dump_plain(request)
        )
        self._remember(job, request)
        self._outbox.accept(row, now)
        self._calls.add_send(SendCall(event.call, {row.key: row}))
        keyed = self._outbound.keys.register(event.key, event.sender, {row.key: row})
        records: list[Action] = [RecordSent(row, body=event.body), RecordJob(job), *([keyed] if keyed else [])]
        return [*records, *self.on_changed(row, now)]

    def check(self, event: SendRequested, now: Now) -> Fail | None:
        """Return the error that rejects a task, such as an address that no agent has."""
        if error := self._outbound.recipients.check_request(event):
            return error
        wants_reply = event.intent != "warning" if event.wants_reply is None else event.wants_reply
        if event.attempts > 1 and not wants_reply:
            text = "a task with attempts must want a reply, or its failure would not be reported"
            return Fail(event.call, USAGE, "usage", text, "ask for a reply, or omit the attempts")
        for address in event.to:
            if not self._roster.matching(address) and isinstance(
                found := self._roster.resolve(address), UnknownRecipient
            ):
                return Fail(event.call, FAILED, "no-such-recipient", found.message, found.hint, found.tool_hint)
        if not (members := self.members.of(event.to, event.sender)):
            text = (
                f"{', '.join(event.to)} matches only you or agents on bridged hosts, which cannot take a pool's tasks"
            )
            return Fail(event.call, FAILED, "no-such-recipient", text, "send it to one agent, as NAME@HOST")
        return self._check_members(event, members, now)

    def _check_members(self, event: SendRequested, members: list[Target], now: Now) -> Fail | None:
        if event.fresh:
            refusals = [self._outbound.recipients.check_fresh(event.call, member) for member in members]
            if not (members := [member for member, refusal in zip(members, refusals, strict=True) if not refusal]):
                return refusals[0]
        hosts = sorted({member.host for member in members})
        if problem := self.members.revocation_error(hosts):
            return send_failure(event.call, problem, "")
        if all(self._roster.outdated(host, now.wall) for host in hosts):
            return self._roster.check_release(event.call, hosts[0], now.wall)
        if not any(self._takers.takes_size(host, len(event.body)) for host in hosts):
            text = f"the body is {len(event.body)} bytes long, which exceeds the limit of every member's host"
            hint = "attach it instead: --attach FILE"
            return Fail(event.call, FAILED, "oversize", text, hint, "save it and use `attach`")
        if len(self._tasks) >= MAX_TASKS or self._bytes + len(event.body) > MAX_BYTES:
            text = f"this host has queued its limit of {MAX_TASKS} pool tasks or {MAX_BYTES >> 20} MiB"
            return Fail(event.call, FAILED, "too-many", text, "wait for some to finish, or start more workers")
        return None

    def release(self, msg_id: MsgId) -> list[Action]:
        """Never hand out a task again, because it has an outcome or its sender has cancelled it."""
        self._handed_out.pop(msg_id, None)
        self._returned.pop(msg_id, None)
        task = self._forget(msg_id)
        if task is None:
            return []
        self._dequeue(task)
        return [DropJob(task.job)]

    def may_hand_out(self, row: SentRow) -> bool:
        """Return whether `row` is a task that would go to another member if it were recalled."""
        return row.msg_id in self._tasks

    def needs(self, row: SentRow) -> Needs | None:
        return task.needs if (task := self._tasks.get(row.msg_id)) else None

    def candidates(self, row: SentRow) -> list[Target]:
        """Return the members that a queued task may go to, whether or not they are free."""
        members, needs = self.members.of(row.pool.split(","), row.sender), self.needs(row)
        return [member for member in members if needs is None or self._takers.allows(member, needs, row)]

    def files_in_use(self) -> list[bytes]:
        """Return the attachments of the tasks that may be handed out again."""
        return [row.files for msg_id in self._tasks if (row := self._row(msg_id)) and row.files]

    def position(self, row: SentRow) -> int:
        """Return how many tasks of the same sender and pool are ahead of a queued one."""
        task = self._tasks.get(row.msg_id)
        return bisect.bisect_left(self.queues.get(task.pool, ()), task.rank) if task else 0

    # --- outcomes

    def reclaim(self, before: SentRow, row: SentRow, now: Now) -> list[Action] | None:
        """Move a task if its member's outcome in `row` is not the task's own. Otherwise return None."""
        if row.handoffs and (answered := self.late_replies.instead_of_ending(before, row, now)) is not None:
            return answered
        task = self._tasks.get(row.msg_id)
        if task and row.recalling and row.state is SentState.FAILED and row.said_by is Source.OWN:
            return []  # the recall may leave a marker, which the next copy must name: its answer moves the task
        if task and not row.is_unassigned and (_never_arrived(row) or _may_repeat(row, task)):
            member = self._address(row)
            why = f"{member}: {refusal_reason(row.reason) or 'withdrawn'}"
            queued = msgspec.structs.replace(self._unassigned(leaving(row, member)), detail=why, at=now.wall)
            may_end_here = is_failed_attempt(row) or refusal_reason(row.reason) in _MEMBER_UNFIT
            if now.wall < row.expires_at and not (may_end_here and self._is_hopeless(queued, now)):
                self.members.on_task_changed(row, now)
                return self._outbox.move(before, queued, now, left=row)
            if row.state is SentState.RECALLED and row.at < row.expires_at:  # it would count as a cancellation
                row = msgspec.structs.replace(row, at=now.wall)
                return self._end_as_last_attempt(before, row, now) or self._outbox.move(before, row, now)
        return self._end_as_last_attempt(before, row, now)

    def _end_as_last_attempt(self, before: SentRow, row: SentRow, now: Now) -> list[Action] | None:
        ended = ended_as_last_attempt(row, self._address(row), now) if row.handoffs and has_failed(row) else None
        if ended and not row.is_unassigned:
            self.members.on_task_changed(row, now)
        return self._outbox.move(before, ended, now, left=row) if ended else None

    def _is_hopeless(self, queued: SentRow, now: Now) -> bool:
        task = self._tasks[queued.msg_id]
        is_settled = now.mono >= self._settled_at
        return is_settled and self._takers.is_hopeless(self.members.of(*task.pool), task.needs, queued, now)

    def on_changed(self, row: SentRow, now: Now) -> list[Action]:
        """Follow a change to a task's row."""
        self._seen = None
        self._note_doubt(row, now)
        self.late_replies.on_changed(row, now)
        self._timers.set_if_unset(STALL_TIMER, Seconds(now.mono + STALL_CHECK_S))
        if self._tasks:
            self._timers.set_if_unset(_TIMER, Seconds(now.mono + TICK_S))
        if not row.is_unassigned:
            self.members.on_task_changed(row, now)
        task, actions = self._tasks.get(row.msg_id), self.members.rests.record()
        if task is None or not (is_open(row) or (awaits_reply(row) and has_attempts_left(row, task.needs.attempts))):
            return [*actions, *self.release(row.msg_id)]
        self._dequeue(task)
        if row.state is SentState.QUEUED:
            self._handed_out.pop(row.msg_id, None)
            bisect.insort(self.queues.setdefault(task.pool, []), task.rank)
            if row.handoffs or task.needs.tried:
                self._returned[row.msg_id] = None
        else:
            self._returned.pop(row.msg_id, None)
            self._handed_out.setdefault(row.msg_id, Seconds(now.mono + OVERDUE_S))
        return actions

    def _note_doubt(self, row: SentRow, now: Now) -> None:
        if row.state is SentState.UNCONFIRMED and row.wants_reply and not row.answer:
            self._timers.set(("task-in-doubt", row.msg_id), Seconds(now.mono + HOLD_S))
            self._in_doubt[row.msg_id] = row
        elif self._in_doubt.pop(row.msg_id, None):
            self._timers.cancel(("task-in-doubt", row.msg_id))

    def _on_doubt_timer(self, name: tuple[str, ...], now: Now) -> list[Action]:
        row = self._in_doubt.pop(MsgId(name[0]))
        if now.wall < row.expires_at and self.members.may_be_working(row, now):
            self._note_doubt(row, now)
            return []
        if row.msg_id in self._tasks and self.members.has_died(row, now):
            return self._outbox.give_up_reply(row, now, reason=SESSION_ENDED, detail=SESSION_ENDED_DETAIL)
        return self._outbox.give_up_reply(row, now)

    # --- handing out

    def hand_out(self, now: Now) -> list[Action]:
        """Give each free member the first tasks that it may take. The pool with the oldest task chooses first."""
        self.checked_at = now.mono
        changes = self._roster.entities.changes, self._roster.remote_entities.changes
        if changes == self._seen or self._is_suspended:
            return []
        actions: list[Action] = []
        for pool, queue in sorted(self.queues.items(), key=lambda item: item[1][0]):
            if pool[1] not in self._roster.entities:
                rows = [row for _, msg_id in queue if (row := self._row(msg_id))]
                actions += [action for row in rows for action in self._outbox.end_queued(row, SentState.RECALLED, now)]
            if self._roster.revoked_hosts or self._roster.is_revoked:
                actions += self._fail_cut_off(pool, now)
            actions += self._serve(pool, queue, now) if queue else []
        self._seen = changes
        return actions

    def _serve(self, pool: _Pool, queue: list[_Rank], now: Now) -> list[Action]:
        """Hand out the tasks one by one, each to the best free member, so that workers get equal shares."""
        members, actions = self.members, list[Action]()
        free = [(members.rank(one, now), number, one) for number, one in enumerate(members.free(*pool, now))]
        while free and queue:
            _, number, member = heapq.heappop(free)
            tasks, instead = (self._tasks[msg_id] for _, msg_id in queue), self._rests_for(member, pool, now)
            if task := next((task for task in tasks if self._may_take(member, task, instead)), None):
                actions += self._send(task, member, now)
                if members.is_free(member, now):
                    heapq.heappush(free, (members.rank(member, now), number, member))
        return actions

    def _fail_cut_off(self, pool: _Pool, now: Now) -> list[Action]:
        hosts = {member.host for member in self.members.of(*pool)}
        actions: list[Action] = []
        for _, msg_id in list(self.queues.get(pool, ())) if all(map(self._roster.is_cut_off, hosts)) else ():
            if problem := self.members.revocation_error(hosts | self._tasks[msg_id].hosts):
                actions += self._outbox.end_queued(self._outbox.tasks[msg_id], SentState.FAILED, now, problem[0])
        return actions

    def _rests_for(self, member: Target, pool: _Pool, now: Now) -> list[Target]:
        """Return the members that get a task instead of this one, if they may take it."""
        is_resting = self.members.rests.before_trial(member.gid, now)
        return self.members.working(self.members.of(*pool), now) if is_resting else []

    def _may_take(self, member: Target, task: _Task, instead: list[Target]) -> bool:
        if self.members.waits(member) and not self._is_for_task(task.job.sender, task.job.id):
            return False
        row, allows = self._row(task.job.id), self._takers.allows
        assert row is not None
        if self.members.is_disconnected(member) and attempts_of(row):  # it would only be recalled again
            return False
        return not any(allows(other, task.needs, row) for other in instead) and allows(member, task.needs, row)

    def _send(self, task: _Task, member: Target, now: Now) -> list[Action]:
        queued = self._outbox.tasks[task.job.id]
        if queued.expires_at <= now.wall:
            return self._outbox.end_queued(queued, SentState.EXPIRED, now)
        event = restore_send(task.job, load_request(task.job.request), now)
        # A new timestamp, or a host that joined since would take the task for one that its lost store had seen.
        left_ms = min(queued.expires_at - now.wall, longest_lifetime_ms(event.kind, event.when))  # a clock can go back
        event = msgspec.structs.replace(event, expires_in_ms=left_ms)
        assert event.step is not None
        envelope = self._outbound.envelope(event, queued.msg_id, member, event.step, now)
        envelope = msgspec.structs.replace(envelope, replaces=replaced_leaf(queued, member))
        return self._outbound.router.release(queued, member, envelope, event.body, now, is_durable=False)

    def _on_tick(self, _: tuple[str, ...], now: Now) -> list[Action]:
        """Notice the changes that have no event, and look after the tasks that are not getting anywhere."""
        self._seen = None
        if self._is_suspended or not self._tasks:
            return []
        self._timers.set(_TIMER, Seconds(now.mono + TICK_S))
        actions = self.hand_out(now)
        for row in [self._outbox.tasks[msg_id] for msg_id in self._returned]:
            if self._is_hopeless(row, now):
                actions += self._outbox.end_queued(row, SentState.FAILED, now, _last_reason(row), row.detail)
        reserved = _Reserved()
        for msg_id, check_at in list(self._handed_out.items()):
            held = self._row(msg_id)
            if msg_id not in self._tasks:  # it was a request of a task that has just been withdrawn
                continue
            if held is None or (held.expires_at <= now.wall and not held.recalling):
                actions += self.release(msg_id)
            elif now.mono >= check_at and self.members.is_reachable(held, now):
                check = self._check_undelivered if is_open(held) else self._check_delivered
                actions += check(self._tasks[msg_id], held, reserved, now)
        return [*actions, *self._outbound.recall(reserved.recalls, now)]

    def _check_undelivered(self, task: _Task, row: SentRow, reserved: _Reserved, now: Now) -> list[Action]:
        if row.state in AWAITING_CONFIRM or row.reason == SLOW_LINK:
            return []
        self._handed_out[row.msg_id] = Seconds(now.mono + OVERDUE_S)
        received = self._ledger.get(row.key)
        is_transferring = bool(row.files) and not row.files_sent
        must_stay = row.reason == LOOP or (not received and is_transferring)
        is_stranded = bool(attempts_of(row)) and not self.members.may_become_free(row, now)
        if row.recalling or (received and received.may_be_seen):  # a recall does not end one that a client has fetched
            is_deserted = task.needs.attempts > 1 and self.members.is_disconnected(row)
            if is_deserted and (is_stranded or self._has_taker(task, row, reserved, now)):
                return self._ask_to_withdraw(row, now)
            return []
        if not must_stay and (is_stranded or self._has_taker(task, row, reserved, now)):
            reserved.recalls.append(row)
        elif row.state is SentState.OUTCOME_UNKNOWN or self._outbox.is_absent(row):
            return self._outbound.resend(RetryRequested(NO_CALL, row, load_request(task.job.request)["body"]), now)
        return []

    def _check_delivered(self, task: _Task, row: SentRow, reserved: _Reserved, now: Now) -> list[Action]:
        member = self._roster.find(row.gid)
        if member is None or not member.unavailable or not self._has_taker(task, row, reserved, now):
            return []
        return self._ask_to_withdraw(row, now)

    def _ask_to_withdraw(self, row: SentRow, now: Now) -> list[Action]:
        self._handed_out[row.msg_id] = Seconds(now.mono + WITHDRAW_AGAIN_S)
        return self._withdraw(row, new_msg_id(now.wall, hashlib.blake2b(row.leaf, digest_size=10).digest()), now)

    def _has_taker(self, task: _Task, row: SentRow, reserved: _Reserved, now: Now) -> bool:
        """Reserve a place with another running member that may take the task over, if there is one."""
        earlier, holder = [handoff.gid for handoff in handoffs_of(row)], self._roster.find(row.gid)
        # Two members that both look free but take nothing would otherwise pass a task back and forth.
        overdue_s = min(OVERDUE_S * 4 ** min(len(earlier), 8), MAX_OVERDUE_S)
        is_stuck = holder is None or holder.unavailable or not self.members.may_become_free(row, now)
        passed_over = {row.gid, *(() if is_stuck or now.wall >= row.at + 1_000 * overdue_s else earlier)}
        for member in self.members.free(*task.pool, now):
            is_ready = member.gid not in passed_over and self.members.is_running(member, now)
            is_ready = is_ready and reserved.places[member.gid] < self.members.share(member, row.gid)
            is_ready = is_ready and not self._takers.may_refuse(member, task.needs)
            if is_ready and self._may_take(member, task, self._rests_for(member, task.pool, now)):
                reserved.places[member.gid] += 1
                return True
        return False

    # --- bookkeeping

    def _unassigned(self, row: SentRow) -> SentRow:
        place = {"gid": self._me.gid, "to_host": self._me.host, "is_unassigned": True}
        return msgspec.structs.replace(row, **place, state=SentState.QUEUED, said_by=Source.NONE)

    def _address(self, row: SentRow) -> str:
        return self._roster.address(row.gid, row.to_host)

    def _row(self, msg_id: MsgId) -> SentRow | None:
        return self._outbox.task(msg_id)

    def _remember(self, job: ScheduledJob, request: dict[str, Any] | None = None) -> None:
        try:
            request = request or load_request(job.request)
        except MalformedEnvelope:
            return  # its row expires
        self._forget(job.id)
        rank = -request.get("priority", DEFAULT_PRIORITY), job.id
        pool, hosts = (tuple(request["to"]), job.sender), frozenset(request.get("hosts", ()))
        self._tasks[job.id] = _Task(job, pool, rank, Needs.of(request), hosts)
        self._bytes += len(job.request)

    def _forget(self, msg_id: MsgId) -> _Task | None:
        task = self._tasks.pop(msg_id, None)
        self._bytes -= len(task.job.request) if task else 0
        return task

    def _dequeue(self, task: _Task) -> None:
        queue = self.queues.get(task.pool, [])
        index = bisect.bisect_left(queue, task.rank)
        if queue[index : index + 1] == [task.rank]:
            del queue[index]
            if not queue:
                del self.queues[task.pool]

    # --- store failures

    def suspend(self) -> None:
        """Hand out nothing until `start` is called again."""
        self._is_suspended = True

    def undo_record(self, action: RecordJob, _: Now) -> None:
        """Forget a new task that the store failed to record."""
        self._forget(action.row.id)

    def undo_drop(self, action: DropJob, _: Now) -> None:
        """Keep a job that the store failed to delete."""
        self._remember(action.row)


def _last_reason(queued: SentRow) -> str:
    """Return why a returned task fails, as `reclaim` would have reported it had no other member been left then."""
    reasons = (last.reason for last in handoffs_of(queued)[-1:])
    return next((reason for reason in reasons if refusal_reason(reason) in _MEMBER_UNFIT), NO_MEMBER)


def _may_repeat(row: SentRow, task: _Task) -> bool:
    return has_attempts_left(row, task.needs.attempts) and is_failed_attempt(row)


def _never_arrived(row: SentRow) -> bool:
    """Return whether the outcome rules out a delivery, for a reason that need not apply to another member."""
    if row.state is SentState.RECALLED:
        return row.said_by is Source.PEER
    is_unfit = row.said_by is Source.PEER and refusal_reason(row.reason) in (*_MEMBER_GONE, *_MEMBER_UNFIT)
    is_unsent = row.said_by is Source.OWN and row.reason != BROKER_REJECTED
    return row.state is SentState.FAILED and (is_unsent or is_unfit)
