"""The delivery task and the executor: after any failure, the stored state shows whether text may have been typed."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.envelopes import message
from fleettrio.core.model.rows import Entity
from fleettrio.core.model.topology import InboxQueue
from fleettrio.daemon.agents.deliver import run_deliver
from fleettrio.errors import StoreError
from fleettrio.ids import MsgId, Tag
from fleettrio.transports.base import AgentState, DeliveryOutcome, Turn
from fleettrio.wire.envelope import Kind, encode_envelope
from fleettrio.wire.signing import VerifiedEnvelope
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import TRACE, agent
from tests.support.runtime_host import ManagedPane, Pane, RuntimeHost, running, two_hosts, until, until_stored

WORKER = agent("worker", "beta")


@pytest.fixture
async def beta(tmp_path: Path, memory: MemoryBroker) -> AsyncIterator[RuntimeHost]:
    """A host whose agent has no delivery task yet."""
    async with running("beta", tmp_path, memory, [WORKER], connected=False, deliver=False) as shell:
        yield shell


async def send_task(beta: RuntimeHost, body: bytes = b"do it") -> MsgId:
    """Send a message from the local operator to the local worker."""
    msg_id, _ = await beta.send("worker", body)
    return msg_id


@contextlib.asynccontextmanager
async def delivering(beta: RuntimeHost, pane: Pane, entity: Entity = WORKER) -> AsyncIterator[trio.CancelScope]:
    async with trio.open_nursery() as nursery:
        await nursery.start(run_deliver, entity, pane, beta.executor)
        yield nursery.cancel_scope
        nursery.cancel_scope.cancel()


async def test_message_queued_before_the_task_starts_is_delivered(beta: RuntimeHost) -> None:
    msg_id = await send_task(beta)
    pane = Pane()
    async with delivering(beta, pane):
        await until_stored(lambda: beta.is_state(msg_id, "worker", "injected"))
    assert len(pane.texts) == 1


async def test_injecting_is_committed_before_the_first_byte(beta: RuntimeHost) -> None:
    pane = Pane()
    pane.may_finish = trio.Event()
    async with delivering(beta, pane):
        msg_id = await send_task(beta)
        await pane.writing.wait()
        assert await beta.is_state(msg_id, "worker", "injecting")
        pane.may_finish.set()
        await until_stored(lambda: beta.is_state(msg_id, "worker", "injected"))


async def test_cancelled_write_is_finished_and_recorded(beta: RuntimeHost) -> None:
    pane = Pane()
    pane.may_finish = trio.Event()
    async with delivering(beta, pane) as scope:
        msg_id = await send_task(beta)
        await pane.writing.wait()
        scope.cancel()
        pane.may_finish.set()
    assert await beta.is_state(msg_id, "worker", "injected")


async def test_transport_error_closes_the_row_as_unconfirmed(beta: RuntimeHost) -> None:
    pane = Pane()
    pane.breaks = True
    msg_id = await send_task(beta)
    with pytest.raises(ExceptionGroup) as broken:
        await _deliver_forever(beta, pane)
    assert broken.group_contains(RuntimeError)
    assert await beta.is_state(msg_id, "worker", "unconfirmed")


async def test_write_timeout_closes_the_row_as_unconfirmed(beta: RuntimeHost, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fleettrio.daemon.agents.deliver.WRITE_LIMIT_S", 0.1)
    pane = Pane()
    pane.may_finish = trio.Event()
    async with delivering(beta, pane):
        msg_id = await send_task(beta)
        await until_stored(lambda: beta.is_state(msg_id, "worker", "unconfirmed"))


async def test_cancelled_readiness_check_leaves_the_message_to_the_next_task(beta: RuntimeHost) -> None:
    slow, pane = Pane(), Pane()
    slow.may_check = trio.Event()
    async with delivering(beta, slow):
        msg_id = await send_task(beta)
        await slow.checking.wait()
    async with delivering(beta, pane):
        await until_stored(lambda: beta.is_state(msg_id, "worker", "injected"))
    assert (len(slow.texts), len(pane.texts)) == (0, 1)


async def test_request_queued_for_a_cancelled_task_is_retried(beta: RuntimeHost) -> None:
    """The agent moved to another pane between the readiness check and the write."""
    busy, pane = Pane(), Pane()
    busy.may_finish = trio.Event()
    async with delivering(beta, busy) as scope:
        first = await send_task(beta)
        await busy.writing.wait()
        second = await send_task(beta, b"the next one")
        scope.cancel()
        busy.may_finish.set()
    async with delivering(beta, pane):
        await until_stored(lambda: beta.is_state(second, "worker", "injected"))
    assert await beta.is_state(first, "worker", "injected")
    assert (len(busy.texts), len(pane.texts)) == (1, 1)


async def test_message_is_retried_after_nothing_was_written(beta: RuntimeHost) -> None:
    pane = Pane()
    pane.outcome = DeliveryOutcome.NOTHING_WRITTEN
    async with delivering(beta, pane):
        msg_id = await send_task(beta)
        await pane.writing.wait()
        await until_stored(lambda: beta.is_state(msg_id, "worker", "waiting"))
        pane.outcome = DeliveryOutcome.SUBMITTED
        await until_stored(lambda: beta.is_state(msg_id, "worker", "injected"))


async def test_polling_detects_an_idle_agent_leaving_and_returning(
    beta: RuntimeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fleettrio.daemon.agents.deliver.IDLE_POLL_S", 0.02)
    pane = Pane()

    def is_seen(status: str) -> bool:
        return beta.gateway.roster.entities[beta.gid("worker")].status == status

    async with delivering(beta, pane):
        pane.state_now = AgentState.GONE
        await until(lambda: is_seen("away"), "away")
        msg_id = await send_task(beta)
        assert await beta.is_state(msg_id, "worker", "waiting")
        pane.state_now = AgentState.IDLE
        await until_stored(lambda: beta.is_state(msg_id, "worker", "injected"))
    assert len(pane.texts) == 1


async def test_message_fails_untyped_when_its_body_is_lost(beta: RuntimeHost, monkeypatch: pytest.MonkeyPatch) -> None:
    async def lost(keys: list) -> list:
        return [None] * len(keys)

    monkeypatch.setattr(beta.store, "messages", lost)
    pane = Pane()
    async with delivering(beta, pane):
        msg_id = await send_task(beta)
        await until_stored(lambda: beta.is_state(msg_id, "worker", "failed"))
    assert pane.texts == []


async def test_message_stays_queued_while_the_store_is_unreadable(
    beta: RuntimeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def unreadable(_: list) -> None:
        raise StoreError("reading the store failed (io)")

    monkeypatch.setattr(beta.store, "messages", unreadable)
    pane = Pane()
    async with delivering(beta, pane):
        msg_id = await send_task(beta)
        await until(lambda: "body" in beta.gateway.why_queued(beta.gid("worker"))[0], "the reason")
        await until_stored(lambda: beta.is_state(msg_id, "worker", "waiting"))
    assert pane.texts == []


async def test_commit_timeout_stops_the_daemon(beta: RuntimeHost, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fleettrio.daemon.store.handoff.COMMIT_LIMIT_S", 0.05)
    beta.store.stuck = True
    with pytest.raises(StoreError) as caught:
        await beta.executor.handle(_arrival(beta))
    assert "dmesg" in caught.value.hint
    beta.store.stuck = False


async def test_actions_are_executed_even_if_the_caller_is_cancelled(beta: RuntimeHost) -> None:
    event = _arrival(beta)
    with trio.CancelScope() as scope:
        scope.cancel()
        await beta.executor.handle(event)
    await until_stored(lambda: beta.is_state(event.message.envelope.msg_id, "worker", "waiting"))


async def test_sweeper_wakes_for_an_earlier_deadline(beta: RuntimeHost) -> None:
    """The sweeper is waiting for an expiry in 8 hours when a message arrives that expires in 300 ms."""
    first = await send_task(beta)
    msg_id = beta.new_id()
    call = beta.executor.calls.new()
    await beta.executor.handle(
        ask.SendRequested(
            call=call,
            sender=beta.gid("human"),
            to=("worker",),
            body=b"soon over",
            msg_ids=(msg_id,),
            trace_id=TRACE,
            expires_in_ms=300,
        )
    )
    await until_stored(lambda: beta.is_state(msg_id, "worker", "expired"))
    assert await beta.is_state(first, "worker", "waiting")


async def _deliver_forever(beta: RuntimeHost, pane: Pane) -> None:
    async with delivering(beta, pane):
        await trio.sleep_forever()


async def test_idle_managed_transport_skips_the_blocking_readiness_check(tmp_path, memory, monkeypatch):
    monkeypatch.setattr("tests.support.runtime_host.Pane", ManagedPane)
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        pane = beta.panes[beta.gid("worker")]
        await until(beta.executor.workers[beta.gid("worker")].check_ready_nowait, "an idle delivery task")
        await alpha.send("worker@beta", b"at once", sender="lead")
        await until(lambda: pane.texts, "the text")
        assert not pane.checking.is_set()

        pane.not_ready = "it is working"
        await alpha.send("worker@beta", b"when it is ready", sender="lead")
        await until(pane.checking.is_set, "the blocking readiness check")
        pane.not_ready = ""
        await until(lambda: len(pane.texts) == 2, "the second text")


async def test_non_blocking_check_fails_while_the_worker_is_busy(beta: RuntimeHost) -> None:
    pane = ManagedPane()
    async with delivering(beta, pane):
        worker = beta.executor.workers[beta.gid("worker")]
        await until(worker.check_ready_nowait, "an idle delivery task")
        pane.may_finish = trio.Event()
        await beta.send("worker", wants_reply=False)
        await pane.writing.wait()
        assert not worker.check_ready_nowait()
        pane.may_finish.set()
        await until(worker.check_ready_nowait, "an idle delivery task again")


async def test_next_message_stays_waiting_until_an_unnoticed_turn_is_reported(tmp_path, memory, monkeypatch):
    """A crash during that report would otherwise leave it unconfirmed, although nothing was written."""
    monkeypatch.setattr("tests.support.runtime_host.Pane", ManagedPane)
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        gid = beta.gid("worker")
        pane = beta.panes[gid]
        pane.state_now = AgentState.WORKING
        first, _ = await alpha.send("worker@beta", sender="lead", wants_reply=True)
        await until_stored(lambda: beta.is_state(first, "worker", "injected"), "the first turn")
        pane.checking = trio.Event()
        pane.may_check = trio.Event()
        second, _ = await alpha.send("worker@beta", sender="lead")
        await until(lambda: pane.checking.is_set() or len(pane.texts) == 2, "the second delivery")
        assert await beta.is_state(second, "worker", "waiting")


async def test_turn_that_ended_unnoticed_does_not_answer_the_next_message(beta):
    pane, ended = ManagedPane(), []
    pane.turns_over = lambda: [ended.pop()] if ended else []
    async with delivering(beta, pane):
        first, _ = await beta.send("worker")
        await until(lambda: beta.gateway.open_task_count(beta.gid("worker")), "the first turn")
        ended.append(Turn(b"first answer", "done"))
        await beta.send("worker")
        replies = beta.gateway.ledger.queue(beta.gid("human"))
        await until(lambda: len(pane.texts) == 2 and replies.count, "the second turn and a reply")
        assert [row.re for row in replies] == [first]


async def test_reply_of_a_short_turn_does_not_wait_for_the_regular_poll(beta, monkeypatch):
    monkeypatch.setattr("fleettrio.daemon.agents.deliver.BUSY_POLL_S", 3600)
    pane, turns = ManagedPane(), [Turn(b"the answer", "done")]
    pane.turns_over = lambda: [turns.pop()] if pane.texts and turns else []
    async with delivering(beta, pane):
        task, _ = await beta.send("worker")
        replies = beta.gateway.ledger.queue(beta.gid("human"))
        await until(lambda: replies.count, "the reply")
        assert [row.re for row in replies] == [task]


def _arrival(beta: RuntimeHost) -> ev.Arrived:
    me, now = beta.gateway.settings.me, beta.executor.clock.now()
    operator = beta.gateway.roster.entities[beta.gid("human")]
    envelope = message(
        me,
        Kind.SEND,
        operator,
        beta.gid("worker"),
        msg_id=beta.new_id(),
        trace_id=TRACE,
        expires_in_ms=60_000,
        now=now,
        depth=0,
    )
    verified = VerifiedEnvelope.of_neighbour(envelope, encode_envelope(envelope), b"body")
    return ev.Arrived(Tag(0, 0, 0), InboxQueue(beta.gid("worker")), verified)
