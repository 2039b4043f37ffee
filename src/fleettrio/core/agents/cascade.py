"""End the open requests of an interrupted task. Their recipients' hosts do the same, and so on down a chain.

Rules:
1. A request is recalled. If it has been delivered, it is interrupted in the name of the agent that sent it, so a turn
   that also works for someone else goes on. A request that another open task shares is left alone.
2. A request to an operator is left alone too. One to the task's own sender is only recalled, because that sender may be
   interrupting the task from the very turn that received it.
3. Each request has a job, which is stored with the end of its task. The attempt is repeated whenever the request
   changes, and with exponential backoff while its host does not respond.
4. The operator is warned if a request cannot be ended, or its host has not responded for about a minute.
5. The request's results are not delivered, or they would wake the agent to carry on. A reply remains in the history.
"""

import functools
import hashlib
import itertools
from collections.abc import Callable, Iterable, Sequence

import msgspec

from fleettrio.core.agents.steering import TURN_OVER, Steering
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Hold
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, DropJob, RecordJob, RecordSent, StoreMessage
from fleettrio.core.model.calls import NO_CALL
from fleettrio.core.model.depth import HopContext
from fleettrio.core.model.envelopes import GatewayIdentity, human_of
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.outcome import may_get_reply
from fleettrio.core.model.requests import CancelRequested
from fleettrio.core.model.rows import InboxRow, InboxState, ScheduledJob, SentRow, SentState
from fleettrio.core.model.timers import HostRetries, Timers, at_wall
from fleettrio.core.outbound.pool import Pools
from fleettrio.core.outbound.send import Sender
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.tasks.open_tasks import OpenTasks, Task
from fleettrio.ids import Gid, HostId, MsgId, Now, Seconds, WallMs, short_id
from fleettrio.wire.bodies import SteeredBody
from fleettrio.wire.gids import new_msg_id
from fleettrio.wire.kinds import Kind

CASCADE = "cascade"
"""The `what` of a job. Its `request` holds the request's id, its recipient and the task's sender."""
TASK_INTERRUPTED = "task-interrupted"
"""The reason on a result that was not delivered."""
KEEP_MS = 24 * 60 * 60 * 1000
"""How long a late result is kept from the agent. A job lasts longer only while its request may still be ended."""
FIRST_RETRY_S, MAX_RETRY_S = 1.0, 60.0
_FINAL_REFUSALS = ("not-yours", "not-interruptible", "not-interrupted", "unknown-kind", "internal-error")
_UNWANTED = Hold("the task that it is for was interrupted", allows_overtaking=True)


class _Request(msgspec.Struct):
    job: ScheduledJob
    msg_id: MsgId
    gid: Gid
    task_sender: Gid
    host: HostId | None = None
    delay_s: float = FIRST_RETRY_S
    is_asking: bool = False
    is_reported: bool = False


class Cascade:
    """Follows each request of an interrupted task until it has ended. `warn` queues a message from this gateway."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        inbox: Inbox,
        outbox: Outbox,
        loader: RowLoader,
        timers: Timers,
        retries: HostRetries,
        tasks: OpenTasks,
        steering: Steering,
        outbound: Sender,
        pools: Pools,
        jobs: Iterable[ScheduledJob],
        *,
        warn: Callable[[Gid, str, str, HopContext, Now], list[Action]],
    ) -> None:
        self._me = me
        self._roster = roster
        self._ledger = inbox.ledger
        self._outbox = outbox
        self._loader = loader
        self._timers = timers
        self._tasks = tasks
        self._steering = steering
        self._outbound = outbound
        self._pools = pools
        self._warn = warn
        self.requests: dict[MsgId, dict[MsgId, _Request]] = {}
        """By message id and job id. A broadcast has a job for each recipient."""
        self._unstored: list[ScheduledJob] = []
        self._attempts = itertools.count()
        self._is_suspended = False
        for job in jobs:
            self._remember(job)
        retries.on_return(self._peer_online)
        self.timer_handlers: TimerHandlers = {CASCADE: self._on_due}

    def start(self, now: Now) -> list[Action]:
        """Resume every request, at start-up and after a store failure."""
        self._is_suspended = False
        for request in self._all():
            self._schedule(request, now.mono)
        unstored, self._unstored = self._unstored, []
        return [RecordJob(job) for job in unstored]

    def suspend(self) -> None:
        """Make no attempt until `start` is called again. Its write would fail, and so lead to the next one at once."""
        self._is_suspended = True

    def on_interrupted(self, task: Task, now: Now) -> list[Action]:
        """Start ending the requests of a task that an interrupt has ended."""
        sender, actions = task.row.gid, list[Action]()
        shared = {
            name
            for other in self._tasks.of(sender)
            for name in other.pending.requests
            if name not in other.pending.doubtful
        }
        shared.update(task.pending.doubtful)
        operators = {human_of(self._me.fleet_id, host) for host in (self._me.host, *self._roster.fleet_hosts)}
        for name, request in task.pending.requests.items():
            msg_id = MsgId(name.partition(" ")[0])
            if name in shared or request.gid in operators:
                continue
            stored = f"{msg_id} {request.gid} {task.row.sender}".encode()
            job = ScheduledJob(
                id=_new_id(stored, now),
                what=CASCADE,
                at=WallMs(now.wall + KEEP_MS),
                sender=sender,
                made_at=now.wall,
                request=stored,
            )
            self._schedule(self._remember(job), now.mono)
            actions += [RecordJob(job), *self._pools.release(msg_id)]
        return actions

    def check(self, row: InboxRow, _: Now) -> Hold | None:
        """Hold a result until it is discarded. A delivery policy for `core.inbound.gate`."""
        if row.re is None or row.re not in self.requests:
            return None
        return _UNWANTED if any(_is_result(row, request) for request in self.requests[row.re].values()) else None

    def observe(self, records: Sequence[Action], now: Now) -> None:
        """Return to the requests that a batch has changed, or for which it has brought a result."""
        for action in records:
            msg_id = action.row.msg_id if type(action) is RecordSent else type(action) is StoreMessage and action.row.re
            for request in self.requests.get(msg_id, {}).values() if msg_id else ():
                self._schedule(request, now.mono)

    def _peer_online(self, host: HostId, now: Now) -> None:
        for request in self._all():
            if request.host == host:
                request.delay_s = FIRST_RETRY_S
                self._schedule(request, now.mono)

    # --- attempts

    def _on_due(self, name: tuple[str, ...], now: Now) -> list[Action]:
        if self._is_suspended:
            return []
        request = self.requests[MsgId(name[0])][MsgId(name[1])]
        if queued := self._outbox.tasks.get(request.msg_id):  # a pool task moves
            request.gid = queued.gid
        key = request.msg_id, request.gid
        return self._loader.look_up((), (key,), lambda _, sent, now: self._attempt(request, sent[0], now), now)

    def _attempt(self, request: _Request, row: SentRow | None, now: Now) -> list[Action]:
        if request.job.id not in self.requests.get(request.msg_id, ()):  # dropped while its row was being loaded
            return []
        actions = self._discard_results(request, row, now)
        row = row and self._outbox.latest(row)
        if row is None or not may_get_reply(row):
            return [*actions, *self._rest(request, now)]
        request.host = row.to_host
        if self._outbox.can_recall(row):
            actions += self._pools.release(row.msg_id)
            actions += [] if row.recalling else self._outbound.cancel(CancelRequested(NO_CALL, row), now)
            return [*actions, *self._retry(request, row, f"{row.to_host} has not confirmed its recall", now)]
        if row.gid == request.task_sender:
            return [*actions, *self._rest(request, now)]
        if row.state is SentState.DRAINED:
            return [
                *actions,
                *self._report(request, row, "a pull client has fetched it", now),
                *self._rest(request, now),
            ]
        if request.is_asking:
            return actions
        request.is_asking = True
        msg_id = _new_id(f"{request.job.id} {next(self._attempts)}".encode(), now)
        then = functools.partial(self._on_response, request, row)
        return [*actions, *self._steering.interrupt_request(row, msg_id, then, now)]

    def _on_response(self, request: _Request, row: SentRow, response: SteeredBody, now: Now) -> list[Action]:
        request.is_asking, reason = False, response.reason
        if request.job.id not in self.requests.get(request.msg_id, ()):
            return []
        if reason in _FINAL_REFUSALS or (reason == TURN_OVER and row.state is SentState.UNCONFIRMED):
            why = "its delivery is unconfirmed" if reason == TURN_OVER else response.detail
            return [*self._report(request, row, why, now), *self._rest(request, now)]
        if reason in ("", TURN_OVER, "recipient-gone"):
            return self._rest(request, now)
        return self._retry(request, row, response.detail, now)

    def _retry(self, request: _Request, row: SentRow, why: str, now: Now) -> list[Action]:
        self._schedule(request, Seconds(now.mono + request.delay_s))
        request.delay_s = min(2 * request.delay_s, MAX_RETRY_S)
        is_overdue = now.wall >= request.job.made_at + 1_000 * MAX_RETRY_S
        return self._report(request, row, f"{why}; this host keeps trying", now) if is_overdue else []

    def _rest(self, request: _Request, now: Now) -> list[Action]:
        """Do no more unless the request changes, and drop its job once that is old enough."""
        if now.wall < request.job.at:
            self._schedule(request, at_wall(request.job.at, now))
            return []
        self._timers.cancel((CASCADE, request.msg_id, request.job.id))
        jobs = self.requests[request.msg_id]
        del jobs[request.job.id]
        if not jobs:
            del self.requests[request.msg_id]
        return [DropJob(request.job)]

    def _discard_results(self, request: _Request, sent: SentRow | None, now: Now) -> list[Action]:
        actions: list[Action] = []
        for row in [row for row in self._ledger.queue(request.job.sender) if _is_result(row, request)]:
            actions += self._ledger.finish(row, now, InboxState.RECALLED, reason=TASK_INTERRUPTED)
            if row.kind == Kind.REPLY and sent and not (sent := self._outbox.latest(sent)).answered_by:
                actions += self._outbox.answered(sent, row.msg_id, now, auto=row.auto)
        return [*actions, *self._ledger.check_full(request.job.sender, now)] if actions else []

    def _report(self, request: _Request, row: SentRow, why: str, now: Now) -> list[Action]:
        if request.is_reported:
            return []
        request.is_reported = True
        sender, recipient = self._roster.address(row.sender, self._me.host), self._roster.address(row.gid, row.to_host)
        text = f"{sender} was interrupted, but {recipient} may still work on its request {short_id(row.msg_id)}: {why}"
        return self._warn(self._me.human, f"{CASCADE} {request.job.id}", text, HopContext(1, row.trace_id), now)

    # --- bookkeeping

    def _all(self) -> list[_Request]:
        return [request for jobs in self.requests.values() for request in jobs.values()]

    def _remember(self, job: ScheduledJob) -> _Request:
        msg_id, gid, task_sender, *_ = [*job.request.decode("ascii", "replace").split(" "), "", ""]
        request = _Request(job, MsgId(msg_id), Gid(gid), Gid(task_sender))
        return self.requests.setdefault(request.msg_id, {}).setdefault(job.id, request)

    def _schedule(self, request: _Request, at: Seconds) -> None:
        self._timers.set_if_earlier((CASCADE, request.msg_id, request.job.id), at)

    def undo_record(self, action: RecordJob, _: Now) -> None:
        """Keep a job that the store failed to record, since its task stays ended."""
        self._unstored.append(action.row)

    def undo_drop(self, action: DropJob, _: Now) -> None:
        self._remember(action.row)


def _is_result(row: InboxRow, request: _Request) -> bool:
    is_from_recipient = row.sender == request.gid or row.kind != Kind.REPLY  # or else this gateway's notice
    return row.re == request.msg_id and row.gid == request.job.sender and is_from_recipient


def _new_id(seed: bytes, now: Now) -> MsgId:
    return new_msg_id(now.wall, hashlib.blake2b(seed, digest_size=10).digest())
