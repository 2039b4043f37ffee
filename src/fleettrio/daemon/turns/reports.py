"""Report the turns of a program that the daemon runs, so that no crash or store failure loses their results.

Rules:
1. The replies that the program has spooled are sent first, then comes the evidence that it received its message, and
   then the end of its turn.
2. The transport forgets a turn only when the result is in the store. Until then it accepts no message, so a turn that
   the next daemon reports again cannot answer a later task.
3. Background work ends for its task when the model is told, or else after the turn, so that the task gets another one.
   If the program runs hooks, they report it, and they end the turns that they have named.
4. An outage that a hook has reported too changes nothing further: the tasks of its turn have been stalled or ended.
"""

from collections.abc import Iterable, Mapping

import trio

from fleettrio._util.observe import failpoint
from fleettrio.core.model.events import (
    AgentSeen,
    ConversationReplaced,
    HookDeliveryObserved,
    ModelResponded,
    SessionSeen,
    WorkEnded,
)
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, Entity
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.daemon.turns.end import end_turn, outage_seen
from fleettrio.errors import StoreError
from fleettrio.ids import Gid
from fleettrio.integrations.harnesses.work import WorkReport
from fleettrio.transports.abilities import PerMessage, SessionOwner, Streaming
from fleettrio.transports.base import ManagedTransport, RecoverableTransport, Transport, Turn
from fleettrio.transports.factory import open_transport_or_null
from fleettrio.transports.worker_token import worker_token

SPOOL_RETRY_S = 1.0


async def report_received(executor: Executor, env: Mapping[str, str], operator_token: str) -> None:
    """Confirm the deliveries that the previous daemon made but did not record, before any timer can end their tasks."""
    for entity in list(executor.gateway.roster.entities.values()):
        if entity.transport in COMMAND_TRANSPORTS and executor.gateway.open_task_count(entity.gid):
            with isolated("delivery", entity.name):
                transport = open_transport_or_null(entity, env, worker_token(operator_token, entity))
                if isinstance(transport, RecoverableTransport) and (received := transport.received()):
                    await executor.handle(HookDeliveryObserved(entity.gid, received))


class TurnReports:
    """Passes the turns of one transport to the core, if it observes any."""

    def __init__(self, gid: Gid, transport: Transport, executor: Executor) -> None:
        self._gid = gid
        self._executor = executor
        self._recoverable = transport if isinstance(transport, RecoverableTransport) else None
        self._source = self._recoverable or (transport if isinstance(transport, ManagedTransport) else None)
        self._session = transport if isinstance(transport, SessionOwner) else None
        self._stream = transport if isinstance(transport, Streaming) else None
        self._command = transport if isinstance(transport, PerMessage) else None
        self._is_uncommitted = False
        if self._session and (known := executor.gateway.roster.entities.get(gid)):
            self._session.on_outage(known.unavailable)

    async def report(self, *, is_poll: bool = False) -> None:
        """Report what the transport has observed, and the session that it happened in."""
        gid = self._gid
        executor = self._executor
        known = executor.gateway.roster.entities.get(gid)
        if self._session and known is not None:
            await self._report_session(self._session, known)
        if is_poll or executor.gateway.open_task_count(gid):
            while not await executor.send_spooled_replies():  # noqa: ASYNC110 - the store or the broker is failing
                await trio.sleep(SPOOL_RETRY_S)
        if self._source is None:
            return
        received = self._recoverable.received() if self._recoverable else ()
        turns = self._source.turns_over()
        if received:
            await executor.handle(HookDeliveryObserved(gid, received))
        later = self._stream.work.take() if self._stream else ()
        is_in_doubt = self._is_uncommitted or bool(executor.gateway.store_error)
        if self._stream and self._stream.take_response() and known and known.has_outage:
            await executor.handle(ModelResponded(gid))
        for turn in turns:
            failpoint("T1-turn-read")
            await (self._end(turn) if turn.running is None else self._end_with_work(turn, turn.running))
            failpoint("T2-turn-stored")
        if later:
            await self._report_work(later)
        if self._recoverable and (turns or self._is_uncommitted):
            self._is_uncommitted = (is_in_doubt and not await self._flush()) or bool(executor.gateway.store_error)
            if not self._is_uncommitted:
                self._recoverable.commit_turns()

    async def _report_session(self, source: SessionOwner, known: Entity) -> None:
        if source.session not in ("", known.session):
            replaced = (
                [ConversationReplaced(self._gid)] if known.session and known.session == source.lost_session else []
            )
            await self._executor.handle(SessionSeen(self._gid, source.session), *replaced)
        if source.outage and not known.unavailable:
            await self._executor.handle(outage_seen(self._gid, source.outage))

    async def _report_work(self, reports: Iterable[WorkReport]) -> None:
        if not self._executor.agent_states.has_hooks(self._gid):
            events = (event for one in reports for event in one.events(self._gid, "", starts_turn=one.starts_turn))
            await self._executor.handle(*events)

    async def _end_with_work(self, turn: Turn, running: frozenset[str]) -> None:
        gid, executor = self._gid, self._executor
        if not executor.agent_states.has_hooks(gid):
            await self._report_work(turn.work)
            missing = [WorkEnded(gid, work) for work in executor.gateway.background_work(gid) if work not in running]
            await end_turn(gid, turn.words, turn.how, executor, "", turn.detail, *missing, outage=turn.outage)
        elif turn.how != "done" or not executor.gateway.current_turn(gid):  # otherwise the next one may be running
            await self._end(turn)

    async def _end(self, turn: Turn) -> None:
        gid = self._gid
        executor = self._executor
        if turn.how == "error" and self._command:  # a task fails even if it was never read
            unread = [task.row.msg_id for task in executor.gateway.tasks.of(gid) if not task.is_in_turn]
            if failed := tuple(msg_id for msg_id in unread if msg_id in self._command.messages):
                await executor.handle(HookDeliveryObserved(gid, failed))
        if turn.how != "done" or not self._command:
            await end_turn(gid, turn.words, turn.how, executor, problem=turn.detail, outage=turn.outage)
        elif executor.gateway.open_task_count(gid):  # it lapses in a moment, unless a background process replies
            await executor.handle(AgentSeen(gid, "idle", observed=True))

    async def _flush(self) -> bool:
        """Wait for the write of the results that the core kept while the store was failing. Return if it worked."""
        if self._executor.gateway.store_error:
            return False
        try:
            return await self._executor.store.submit((), self._executor.clock.now().wall).failure() is None
        except StoreError:
            return False
