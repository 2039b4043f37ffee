"""The ask workload: entities send questions, long-poll for the answers and answer the questions of others."""

from typing import TYPE_CHECKING

from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Accepted, WaitResult
from fleettrio.ids import MsgId, TraceId, TurnId
from fleettrio.wire.gids import new_msg_id
from tests.sim.disk import is_store_failure
from tests.sim.history import Party, Question
from tests.support.core.builders import TRACE

if TYPE_CHECKING:
    from tests.sim.host import Host
    from tests.sim.process import Process
    from tests.sim.world import World

TIMEOUTS_S = (3.0, 20.0, 60.0)


class Asker:
    """Generates questions and answers for all hosts."""

    def __init__(self, world: World, hosts: list[Host]) -> None:
        self._world = world
        self._hosts: dict[str, Host] = {host.name: host for host in hosts}
        self._parties = [party for host in hosts for party in host.parties]
        self._counter = 0

    async def ask(self) -> None:
        """Send a question from a random entity to a pull entity, preferring one whose inbox is full."""
        rng = self._world.rng
        asker = rng.choice(self._parties)
        others = [party for party in self._parties if not party.is_push and party is not asker]
        full = [party for party in others if self._hosts[party.host].is_full(party.gid)]
        to = rng.choice(full or others)
        host = self._hosts[asker.host]
        process = host.process
        if process is None:
            return
        self._counter += 1
        question = Question(self._counter, self._new_id(host), asker, to, f"asks-{self._counter}")
        if self._hosts[to.host].is_full(to.gid):
            self._world.faults.fault_counts["question-behind-a-full-inbox"] += 1
        call = process.calls.new()

        async def callback(result: object) -> None:
            if isinstance(result, Accepted) and result.rows[0].state != "failed":
                await self._wait(process, question)

        process.calls.callbacks[call] = callback
        self._world.history.questions[question.number] = question
        request = ask.AskRequested(
            call=call,
            sender=asker.gid,
            to=to.gid,
            body=question.body,
            msg_id=question.msg_id,
            trace_id=TraceId(TRACE),
            turn_id=TurnId(self._world.rng.randbytes(16).hex()),
            expires_in_ms=int(rng.choice(TIMEOUTS_S) * 1000),
        )
        await process.enter(lambda: process.executor.handle(request))

    async def _wait(self, process: Process, question: Question) -> None:
        rows = await process.store.lookup_sent([(question.msg_id, question.to.gid)])
        call = process.calls.new()

        async def callback(result: object) -> None:
            if is_store_failure(result):
                return
            assert isinstance(result, WaitResult)
            stored = await process.store.messages(result.answers)
            process.step()
            for message in stored:
                assert message is not None
                self._world.history.record_answer(question.number, message.body.decode())
            if result.cursor:
                confirmed = ask.Confirmed(process.calls.new(), question.session, result.cursor)
                await process.executor.handle(confirmed)
            elif result.questions:
                await self._wait(process, question)

        process.calls.callbacks[call] = callback
        if self._world.rng.random() < 0.2:
            process.schedule(
                self._world.rng.uniform(0.5, 8.0), lambda: self._abandon_wait(process, call, question.session)
            )
        request = ask.WaitRequested(call, question.session, question.asker.gid, tuple(filter(None, rows)), "answer")
        await process.executor.handle(request)

    async def _abandon_wait(self, process: Process, call: int, session: str) -> None:
        if process.calls.callbacks.pop(call, None):
            await process.executor.handle(ask.CallEnded(call, session, gone=True))

    async def answer(self, number: int, party: Party) -> None:
        """Answer a question as `party`. A client may do this twice, as if from two windows."""
        host = self._hosts[party.host]
        process = host.process
        if process is None:
            return
        question = self._world.history.questions[number]

        async def step() -> None:
            (row,) = await process.store.lookup_inbox([(question.msg_id, party.gid)])
            if row is None:
                return
            question.answers_sent.append(f"!{number}.{len(question.answers_sent)} by {party.address}")
            body = question.answers_sent[-1].encode()
            self._counter += 1
            request = ask.AnswerRequested(
                call=process.calls.new(), sender=party.gid, question=row, body=body, msg_id=self._new_id(host)
            )
            await process.executor.handle(request)

        await process.enter(step)

    def _new_id(self, host: Host) -> MsgId:
        return new_msg_id(host.clock.now().wall, b"asks" + self._counter.to_bytes(6, "big"))
