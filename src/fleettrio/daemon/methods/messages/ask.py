"""The `ask` and `answer` methods. A question stays open only as long as its asker waits for it."""

import os

from fleettrio.core.asks.task_questions import with_task
from fleettrio.core.fleet.roster import Target
from fleettrio.core.model.requests import AnswerRequested, AskRequested
from fleettrio.core.model.rows import SentState
from fleettrio.daemon.methods.messages.inspect import InspectMethods
from fleettrio.daemon.methods.messages.send import lifetime_ms
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import identity_of
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.errors import FAILED
from fleettrio.ids import MsgId, TurnId
from fleettrio.schema.asks import Answer, Ask
from fleettrio.schema.messages import Wait, Waited
from fleettrio.schema.sends import SendResult
from fleettrio.wire.kinds import Kind

_FAILED_STATES = frozenset({SentState.FAILED, SentState.EXPIRED})


class AskMethods:
    """Handlers for questions and their answers."""

    def __init__(self, executor: Executor, messages: InspectMethods) -> None:
        self._executor = executor
        self._messages = messages
        self._lookup = Lookup(executor)

    def methods(self) -> dict[str, Handler]:
        return {"ask": self.ask, "answer": self.answer}

    async def ask(self, params: Ask, caller: Caller, connection: Connection) -> Waited:
        sender = identity_of(caller)
        expires_in_ms = lifetime_ms(params.timeout_s, Kind.ASK)
        known = await self._messages.sending.rows_for_key(params.key, sender)
        request = AskRequested(
            call=NEW_CALL,
            session=connection.session,
            sender=sender,
            to=params.to,
            body=params.body,
            msg_id=self._new_id(),
            trace_id=self._executor.new_trace_id(),
            turn_id=await self._turn_id(params.to, caller),
            expires_in_ms=expires_in_ms,
            has_call=params.wait,
            step=self._messages.sending.declared_hop(sender, params.depth),
            key=params.key,
            known=known,
        )
        result = await self._messages.sending.submit(request, caller, connection)
        is_done = not params.wait or any(view.state in _FAILED_STATES for view in result.messages)
        if is_done or not params.limit_s:
            return Waited(is_done, result.messages, [], 0)
        wait = Wait([result.messages[0].msg_id], "answer", params.limit_s)
        return await self._messages.waiting.wait(wait, caller, connection)

    async def answer(self, params: Answer, caller: Caller, connection: Connection) -> SendResult:
        sender = identity_of(caller)
        question = await self._lookup.to_answer(params.id, sender)
        if question.gid != sender:
            name = self._executor.gateway.roster.address(question.gid, self._executor.gateway.settings.me.host)
            raise CallError(FAILED, "not-yours", f"only {name} can answer this question", "")
        known = await self._messages.sending.rows_for_key(params.key, sender)
        request = AnswerRequested(
            call=NEW_CALL,
            sender=sender,
            question=question,
            body=params.body,
            msg_id=self._new_id(),
            key=params.key,
            known=known,
        )
        return await self._messages.sending.submit(request, caller, connection)

    async def _turn_id(self, to: str, caller: Caller) -> TurnId:
        """Name the task of a model that polls with the tools. The core knows only those of models that it wakes."""
        turn_id = TurnId(os.urandom(16).hex())
        roster = self._executor.gateway.roster
        asker = roster.entities.get(identity_of(caller))
        if caller.uses_tools and asker and asker.takes == "pull" and isinstance(target := roster.resolve(to), Target):
            for task in await self._executor.store.unanswered(asker.gid, self._executor.clock.now().wall):
                if task.sender == target.gid:
                    return with_task(turn_id, task.msg_id)
        return turn_id

    def _new_id(self) -> MsgId:
        return self._executor.new_msg_id()
