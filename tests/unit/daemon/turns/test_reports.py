"""A transport forgets a turn only when its result is stored."""

import pytest

from fleettrio.core.model.events import Injected, StoreRecovered
from fleettrio.daemon.agents.deliver import reserve
from fleettrio.daemon.turns.reports import TurnReports
from fleettrio.transports.base import Turn
from tests.support.core.builders import agent
from tests.support.runtime_host import Pane, running

WORKER = agent("worker", "beta", transport="stream")


class Program(Pane):
    def __init__(self):
        super().__init__()
        self.evidence, self.turns, self.commits = (), [], 0

    def received(self):
        evidence, self.evidence = self.evidence, ()
        return evidence

    def turns_over(self):
        turns, self.turns = self.turns, []
        return turns

    def commit_turns(self):
        self.commits += 1

    def send_nowait(self, action):
        """Take the core's requests, which the test carries out itself."""


@pytest.fixture
async def beta(tmp_path, memory):
    async with running("beta", tmp_path, memory, [WORKER], connected=False, deliver=False) as host:
        yield host


async def deliver(beta, outcome):
    program = Program()
    beta.executor.register_worker(WORKER.gid, program)
    task, _ = await beta.send("worker")
    await reserve(beta.gateway.ledger.get((task, WORKER.gid)), program, beta.executor)
    await beta.executor.handle(Injected(WORKER.gid, task, outcome, "stream"))
    return task, program, TurnReports(WORKER.gid, program, beta.executor)


async def replies(beta):
    return [row.re for row in await beta.store.inbox_rows(beta.gid("human")) if row.kind == "REPLY"]


@pytest.mark.parametrize("has_evidence", [True, False])
async def test_turn_answers_an_unconfirmed_task_only_with_evidence(beta, has_evidence):
    task, program, reports = await deliver(beta, "unconfirmed")
    program.evidence, program.turns = (task,) * has_evidence, [Turn(b"the answer", "done")]
    await reports.report()
    assert (await replies(beta), program.commits) == ([task] * has_evidence, 1)


async def test_turn_is_not_committed_while_the_store_fails(beta):
    task, program, reports = await deliver(beta, "submitted")
    beta.store.refuses_writes, program.turns = True, [Turn(b"the answer", "done")]
    for _ in range(2):
        await reports.report()
    assert (await replies(beta), program.commits) == ([], 0)
    beta.store.refuses_writes = False
    await beta.executor.handle(StoreRecovered())
    await reports.report()
    assert (await replies(beta), program.commits) == ([task], 1)
