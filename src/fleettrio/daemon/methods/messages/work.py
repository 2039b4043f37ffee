"""The methods of a worker, which reports its results and fetches more messages in one call (`core.tasks.workers`)."""

import collections
import dataclasses
import math
from collections.abc import Sequence

import trio

from fleettrio import schema
from fleettrio.core.inbound.pull import is_unacknowledged
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.endings import WORKER_FAILED
from fleettrio.core.model.requests import PullRequested, WorkReported, WorkResult
from fleettrio.daemon.agents.drift import announce_worktree
from fleettrio.daemon.methods.messages.send import failure_text
from fleettrio.daemon.methods.messages.wait import WaitMethods
from fleettrio.daemon.runtime.calls import CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import identity_of
from fleettrio.daemon.socket.results import abandon_on_cancel, result_within
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.views.digest import Digests
from fleettrio.errors import USAGE
from fleettrio.ids import Gid, MsgId
from fleettrio.limits import MAX_POLL_S
from fleettrio.schema.work import Result, Wake, Work, Worked
from fleettrio.transports.tools import SHELL
from fleettrio.wire.kinds import Kind

_WORKTREE_S = 1.0
"""The shortest interval at which a worker's worktree is inspected."""


@dataclasses.dataclass(slots=True)
class _Worker:
    wait: trio.CancelScope = dataclasses.field(default_factory=trio.CancelScope)
    """That of the current or next call, since a `wake` can overtake the call that it follows."""
    inspect_at: float = -math.inf


class WorkMethods:
    """Handlers for `work` and `wake`."""

    def __init__(self, executor: Executor, waiting: WaitMethods) -> None:
        self._executor = executor
        self._waiting = waiting
        self._digests = Digests(executor)
        self._workers: dict[str, _Worker] = collections.defaultdict(_Worker)

    def methods(self) -> dict[str, Handler]:
        return {"work": self.work, "wake": self.wake}

    async def work(self, params: Work, caller: Caller, connection: Connection) -> Worked:
        if caller.is_operator:
            text = "a worker needs an agent's token, or it would answer the operator's messages"
            raise CallError(USAGE, "usage", text, 'run `eval "$(fleettrio token create --name NAME)"` first')
        executor, gid, worker = self._executor, identity_of(caller), self._workers[connection.session]
        if trio.current_time() >= worker.inspect_at:
            worker.inspect_at = trio.current_time() + _WORKTREE_S
            await announce_worktree(gid, executor)
        results, returned = await self._results(params.results, gid), tuple(map(MsgId, params.returned))
        waits = params.wait_s > 0 and not await self._digests.has_failures(gid)
        report = WorkReported(executor.calls.new(), connection.session, gid, params.room, results, returned)
        if not params.limit:
            await executor.handle(report)
            return await self._response(await executor.calls.result(report.call), [], gid)
        group = executor.calls.group()
        pull = PullRequested(executor.calls.new(group), connection.session, gid, params.limit, waits, listen=True)
        try:
            async with abandon_on_cancel(executor, (pull.call,), connection):
                await executor.handle(report, pull)
                warnings = await executor.calls.result(report.call)
                scope = worker.wait if waits else trio.CancelScope()
                scope.deadline = trio.current_time() + (min(params.wait_s, MAX_POLL_S) if waits else MAX_POLL_S)
                offered = await result_within(executor, pull.call, connection, scope)
                keys = offered.keys if isinstance(offered, Offered) else ()
                return await self._response(warnings, await self._waiting.load_messages(keys, caller), gid)
        except CallFailed:
            await executor.end_calls((pull.call,), connection.session)
            raise
        finally:
            group.drop(pull.call)
            worker.wait = trio.CancelScope()

    async def wake(self, _params: Wake, caller: Caller, connection: Connection) -> schema.Done:
        identity_of(caller)
        self._workers[connection.session].wait.cancel()
        return schema.Done()

    def on_disconnect(self, connection: Connection) -> None:
        self._workers.pop(connection.session, None)

    async def _response(self, warnings: object, messages: list[schema.InboxMessage], gid: Gid) -> Worked:
        assert isinstance(warnings, tuple)
        return Worked(messages, await self._digests.take_failures(gid, SHELL), list(warnings))

    async def _results(self, results: Sequence[Result], gid: Gid) -> tuple[WorkResult, ...]:
        """Return the results that are new. An acknowledged message may have had its reply, or may want it yet."""
        executor, by_key = self._executor, {(MsgId(result.re), gid): result for result in results}
        rows = [executor.gateway.ledger.get(key) for key in by_key]
        if not all(rows):
            rows = await executor.store.lookup_inbox([*by_key])
        tasks = [row for row in rows if row and row.kind != Kind.ASK and row.reason != WORKER_FAILED]
        if doubtful := [task for task in tasks if not is_unacknowledged(task)]:
            replies = await executor.store.replies([row.key for row in doubtful], [row.trace_id for row in doubtful])
            answered = {reply.re for reply, _ in replies if reply.sender == gid}
            tasks = [task for task in tasks if task.msg_id not in answered]
        msg_ids = executor.new_msg_ids(len(tasks), executor.clock.now().wall)
        return tuple(
            WorkResult(task, msg_id, result.body, failure_text(result.body) if result.failed else "")
            for task, msg_id in zip(tasks, msg_ids, strict=True)
            for result in (by_key[task.key],)
        )
