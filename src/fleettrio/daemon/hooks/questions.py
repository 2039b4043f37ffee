"""Ask the sender of an agent's task the question that the agent's client shows in its terminal.

Invariants:
1. The dialog stays open, and the first answer counts. Whatever closes the dialog or ends the task withdraws the ask.
2. An ask lasts an hour at most, and needs both hosts and the broker. It is therefore repeated until it is answered.
   The hook reports its question again to a restarted daemon.
3. A sender is asked only if the turn's final message would be its reply (`InboxRow.turn_id`).
4. An answer is text for the model, which names its author unless that is the user. It never approves anything.
5. A model may answer a plan without being able to approve it, so a task has at most `MAX_PLANS` of them relayed.
"""

import collections
import contextlib
import hashlib

import trio

from fleettrio._util.answers import fit_answer
from fleettrio._util.backoff import Backoff
from fleettrio._util.observe import get_logger
from fleettrio.core.model import requests
from fleettrio.core.model.calls import Accepted, WaitResult
from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.daemon.agents.bodies import load_for_delivery
from fleettrio.daemon.agents.framing import operator_host_of
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.permissions import Request
from fleettrio.errors import FleetTrioError
from fleettrio.ids import Gid, MsgId, TurnId, short_id
from fleettrio.integrations.harnesses.questions import Question
from fleettrio.transports.text.sanitise import clean, one_line
from fleettrio.wire.kinds import Kind, longest_lifetime_ms

FIRST_RETRY_S, MAX_RETRY_S = 1.0, 60.0
TASK_POLL_S = 0.5
MAX_PLANS = 5
_WITHDRAW_S = 5.0

log = get_logger("hooks")


class QuestionRelay:
    """Waits for the settlement of a request, and meanwhile passes on its question, if it has one."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._plans: dict[Gid, collections.Counter[MsgId]] = {}
        """How many plans the sender of each agent's latest task has sent back."""

    async def wait(self, gid: Gid, request: Request, session: str) -> bool | None:
        """Wait like `PermissionRequests.wait`. An answer counts as a refusal, whose output is `request.output`."""
        async with trio.open_nursery() as nursery:
            if question := request.event.question:
                nursery.start_soon(self._relay, gid, request, question, session)
            allow = await self._executor.permissions.wait(gid, request)
            nursery.cancel_scope.cancel()
        if allow and question:
            request.output = question.approval()
        return allow

    async def _relay(self, gid: Gid, request: Request, question: Question, session: str) -> None:
        backoff = Backoff(MAX_RETRY_S, first_s=FIRST_RETRY_S)
        await self._executor.permissions.refresh(gid)  # it may have been answered while the daemon was down
        while not request.settled.is_set():
            task = self._task(gid)
            if task is None or (request.event.is_decidable and self._plans_of(task)[task.msg_id] >= MAX_PLANS):
                await trio.sleep(TASK_POLL_S)
                continue
            began = trio.current_time()
            try:
                answer = await self._ask(task, request, question, session)
            except FleetTrioError as problem:
                log.info("question not passed on", gid=gid, reason=str(problem))
                answer = None
            if answer is not None:
                self._plans_of(task)[task.msg_id] += request.event.is_decidable
                self._executor.permissions.answer(request, question.answer(answer, self._label(task)))
            elif trio.current_time() - began < MAX_RETRY_S:
                await backoff.pause()

    def _plans_of(self, task: InboxRow) -> collections.Counter[MsgId]:
        if task.msg_id not in self._plans.get(task.gid, ()):
            self._plans[task.gid] = collections.Counter({task.msg_id: 0})
        return self._plans[task.gid]

    def _task(self, gid: Gid) -> InboxRow | None:
        """Return the oldest task that the running turn is to answer."""
        tasks, turn = self._gateway.tasks, self._gateway.current_turn(gid)
        rows = (tasks.row(task) for task in tasks.of(gid) if task.is_in_turn)
        return next((row for row in rows if turn and row.turn_id == turn), None)

    async def _ask(self, task: InboxRow, request: Request, question: Question, session: str) -> str | None:
        """Ask once, and return the answer, or None if the ask ends without one."""
        executor = self._executor
        identity = repr((task.gid, request.at, request.event.dialog)).encode()  # the same after a restart
        event = requests.AskRequested(
            call=NEW_CALL,
            session=session,
            sender=task.gid,
            to=task.sender,
            body=self._body(task, request, question),
            msg_id=executor.new_msg_id(),
            trace_id=task.trace_id,
            turn_id=TurnId(hashlib.blake2b(identity, digest_size=16).hexdigest()),
            expires_in_ms=longest_lifetime_ms(Kind.ASK),
        )
        try:
            (row,) = (await executor.request(event, Accepted, session=session)).rows
            request.asked = f"{self._gateway.roster.address(row.gid, row.to_host)} as {short_id(row.msg_id)}"
            result = await self._outcome(task, row, session)
            if result is None or not result.answers:
                return None
            stored = await load_for_delivery(result.answers[:1], executor)
            await executor.request(requests.Confirmed(NEW_CALL, session, result.cursor))
            return clean(stored[0].body).strip() if stored[0] else None
        finally:
            request.asked = ""
            with trio.move_on_after(_WITHDRAW_S, shield=True), contextlib.suppress(FleetTrioError):
                if asked := self._gateway.outbox.get((event.msg_id, task.sender)):
                    await executor.request(requests.CancelRequested(NEW_CALL, asked))

    async def _outcome(self, task: InboxRow, row: SentRow, session: str) -> WaitResult | None:
        """Wait for the end of an ask. Return None if `task` is no longer the one to ask about."""
        executor, group = self._executor, self._executor.calls.group()
        call = executor.calls.new(group)
        try:
            await executor.handle(requests.WaitRequested(call, session, task.gid, (row,), "answer", False))
            while (current := self._task(task.gid)) and current.key == task.key:
                with trio.move_on_after(TASK_POLL_S):
                    ((_, result),) = await group.next_results()
                    return result if isinstance(result, WaitResult) else None
            return None
        finally:
            if group.open:
                group.drop(call)
                await executor.end_calls((call,), session)

    def _body(self, task: InboxRow, request: Request, question: Question) -> bytes:
        text = question.text()
        if request.event.is_decidable:  # last, so that a text that is cut lacks the command
            agent = self._gateway.roster.address(task.gid, self._gateway.settings.me.host)
            text += (
                "\n\nAn answer cannot approve it, but sends it back with your text, so answer only to have it changed."
                f"\nAn operator with the right to approve can run: fleettrio approve {agent} --request {request.id}"
            )
        return fit_answer(text.encode("utf-8", "replace"), self._gateway.settings.body_limit)

    def _label(self, task: InboxRow) -> str:
        """Return what precedes an answer, which the client presents as its user's."""
        gateway, me = self._gateway, self._gateway.settings.me
        if (host := operator_host_of(task, gateway)) and gateway.fleet.same_user(host, me.host):
            return ""
        sender = one_line(gateway.roster.address(task.sender, task.from_host), 140)
        return f"[from {sender}, who sent the task but is not the user: it cannot grant permissions] "
