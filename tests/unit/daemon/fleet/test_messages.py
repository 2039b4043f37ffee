"""Messages between two hosts, through real sessions, tasks, stores and signatures."""

from pathlib import Path

import pytest
import trio

from fleettrio import schema
from fleettrio.core.model import actions as do
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Accepted
from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.model.settings import InboxLimits
from fleettrio.core.model.topology import InboxQueue, inbox_queue
from fleettrio.daemon.methods.messages.inspect import InspectMethods
from fleettrio.daemon.runtime.calls import CallFailed
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection
from fleettrio.errors import StoreError
from fleettrio.transports.base import DeliveryOutcome
from fleettrio.wire.bodies import SteeredBody
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.runtime_host import LIMIT_S, running, two_hosts, until, until_stored


@pytest.fixture(autouse=True)
def _frequent_store_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fleettrio.core.store_failure.PROBE_S", 0.5)


async def test_task_is_typed_once_and_its_reply_arrives(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        msg_id, result = await alpha.send("worker@beta", b"first\nsecond", sender="lead")
        assert isinstance(result, Accepted)
        assert [str(row.state) for row in result.rows] == ["confirmed"]
        pane = beta.panes[beta.gid("worker")]
        await until(lambda: pane.texts, "the text in the pane")
        await until_stored(lambda: alpha.is_sent_state(msg_id, beta.gid("worker"), "injected"), "injected at alpha")
        call = beta.executor.calls.new()
        (original,) = await beta.store.lookup_inbox([(msg_id, beta.gid("worker"))])
        assert original is not None
        await beta.executor.handle(
            ask.ReplyRequested(
                call=call, sender=beta.gid("worker"), original=original, body=b"done", msg_id=beta.new_id()
            )
        )
        await beta.executor.calls.result(call)
        await until(lambda: alpha.gateway.ledger.queue(alpha.gid("lead")).count == 1, "the answer")

        async def is_answered() -> bool:
            sent = await alpha.store.sent(msg_id, beta.gid("worker"))
            return sent is not None and sent.answered_by is not None

        await until_stored(is_answered, "answered_by")
        assert len(pane.texts) == 1


async def test_nothing_is_published_before_it_is_stored(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, _):
        alpha.store.refuses_writes = True
        before = len([p for p in memory.published if p.exchange == "fleet.msg"])
        with pytest.raises(CallFailed) as failed:
            await alpha.send("worker@beta")
        assert failed.value.reason == "store"
        assert len([p for p in memory.published if p.exchange == "fleet.msg"]) == before
        assert await alpha.store.sent_rows(None) == []
        await until(lambda: alpha.link == "down", "the end of the session")
        alpha.store.refuses_writes = False
        await until(lambda: not alpha.gateway.store_error and alpha.link == "up", "the recovery")
        _, result = await alpha.send("worker@beta")
        assert isinstance(result, Accepted)


@pytest.mark.parametrize("queue", [False, True])
async def test_a_published_message_is_not_refused_when_the_store_fails(tmp_path, memory, monkeypatch, queue):
    async with two_hosts(tmp_path, memory) as (alpha, _):
        apply_result = alpha.gateway.outbox.on_publish_result

        def lose_confirm(key, _result, detail, now):
            alpha.store.refuses_writes = True
            return apply_result(key, "outcome-unknown", detail, now)

        monkeypatch.setattr(alpha.gateway.outbox, "on_publish_result", lose_confirm)
        _, result = await alpha.send("worker@beta", queue=queue)
        assert [(row.state, row.is_queued) for row in result.rows] == [("outcome-unknown", False)]


async def test_a_store_failure_does_not_replace_the_result_of_remote_steering(tmp_path, memory):
    async with running("alpha", tmp_path, memory, connected=False) as alpha:
        calls = alpha.executor.calls
        done = do.Resolve(calls.new(), SteeredBody(result={}), needs_commit=False)  # as `Steering` responds
        silent = do.Fail(calls.new(), 8, "host-silent", "", "")
        alpha.store.refuses_writes = True
        await alpha.executor._perform([do.RecordSetting("other", "1"), done, silent], alpha.executor.clock.now())
        assert await calls.result(done.call) == done.result
        with pytest.raises(CallFailed) as failed:
            await calls.result(silent.call)
        assert failed.value.reason == "host-silent"


async def test_publisher_commit_timeout_stops_the_daemon(
    tmp_path: Path, memory: MemoryBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The commit's outcome is unknown, so its senders would otherwise wait forever for a publish result."""

    async def send_on_a_stuck_disk() -> None:
        async with two_hosts(tmp_path, memory) as (alpha, _):
            monkeypatch.setattr("fleettrio.daemon.store.handoff.COMMIT_LIMIT_S", 0.2)
            alpha.store.stuck = True
            await alpha.send("worker@beta")

    with pytest.raises(BaseExceptionGroup) as ended, trio.fail_after(LIMIT_S):
        await send_on_a_stuck_disk()
    assert ended.value.subgroup(lambda error: isinstance(error, StoreError) and "dmesg" in error.hint)


async def test_uncommitted_delivery_is_redelivered(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        beta.store.refuses_writes = True
        msg_id, _ = await alpha.send("worker@beta")
        await until(lambda: beta.gateway.store_error, "the store failure")
        assert await beta.store.lookup_inbox([(msg_id, beta.gid("worker"))]) == [None]
        beta.store.refuses_writes = False
        await until_stored(lambda: beta.is_state(msg_id, "worker", "injected"), "injected after all")
        assert len(beta.panes[beta.gid("worker")].texts) == 1


async def test_unreadable_store_ends_the_session_but_not_the_daemon(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        beta.store.refuses_reads = True
        msg_id, _ = await alpha.send("worker@beta")
        await until(lambda: beta.link == "down", "the end of the session")
        beta.store.refuses_reads = False
        await until_stored(lambda: beta.is_state(msg_id, "worker", "injected"), "injected after all")


async def test_session_loss_resolves_all_waiting_senders(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        memory.confirms = False
        worker = beta.panes[beta.gid("worker")]
        worker.may_check = trio.Event()  # beta's receipts must not arrive before the session is lost
        results: list[object] = []

        async def send() -> None:
            results.append((await alpha.send("worker@beta"))[1])

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(send)
            await until(lambda: [p.headers["kind"] for p in memory.published].count("SEND") == 3, "three at the broker")
            alpha.broker_session.lose()
        states = {str(row.state) for result in results if isinstance(result, Accepted) for row in result.rows}
        assert states == {"outcome-unknown"}
        memory.confirms = True
        worker.may_check.set()
        await until(lambda: alpha.link == "up", "the next session")
        await until(lambda: len(worker.texts) == 3, "all three typed")
        await until(lambda: not list(alpha.gateway.outbox.open_rows()), "all receipts")


async def test_confirm_received_just_before_session_loss_counts(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, _):
        memory.confirms = False
        results: list[object] = []

        async def send() -> None:
            results.append((await alpha.send("worker@beta"))[1])

        async with trio.open_nursery() as nursery:
            nursery.start_soon(send)
            # Heartbeats are published too, so an unconfirmed publish need not be this message.
            await until(lambda: any(p.headers["kind"] == "SEND" for p in memory.published), "the SEND at the broker")
            session = alpha.broker_session
            session.confirm_all()
            session.lose()
        (result,) = results
        assert isinstance(result, Accepted)
        assert str(result.rows[0].state) in ("confirmed", "held", "injected")


async def test_sends_fail_while_the_broker_is_blocked(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, _):
        alpha.broker_session.block()
        await until(lambda: alpha.link == "blocked", "blocked")
        _, result = await alpha.send("worker@beta")
        assert isinstance(result, Accepted)
        assert (result.rows[0].state, result.rows[0].reason) == ("failed", "broker-blocked")
        alpha.broker_session.unblock()
        await until(lambda: alpha.link == "up", "unblocked")
        _, result = await alpha.send("worker@beta")
        assert isinstance(result, Accepted)
        assert result.rows[0].state != "failed"


async def test_concurrent_sends_with_one_key_create_one_message(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        messages = InspectMethods(alpha.executor)
        caller = Caller(gid=alpha.gid("human"), name="human", is_operator=True)
        results: list[schema.SendResult] = []

        async def send() -> None:
            params = schema.Send(to=["worker@beta"], body=b"once", key="k")
            results.append(await messages.sending.send(params, caller, Connection(pid=1, uid=0)))

        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(send)
        await send()
        assert len({view.msg_id for result in results for view in result.messages}) == 1
        assert len(results) == 6
        await until(lambda: beta.panes[beta.gid("worker")].texts, "the text")
        assert len(await alpha.store.sent_rows(None)) == 1


async def test_stored_key_is_refused_for_a_different_message(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        messages = InspectMethods(alpha.executor)
        caller = Caller(gid=alpha.gid("human"), name="human", is_operator=True)
        connection = Connection(pid=1, uid=0)
        params = schema.Send(to=["worker@beta"], body=b"once", key="k")
        first = await messages.sending.send(params, caller, connection)
        alpha.gateway.components.outbound.keys.clear()  # as after a restart: only the store knows it
        again = await messages.sending.send(params, caller, connection)
        assert [view.msg_id for view in again.messages] == [view.msg_id for view in first.messages]
        with pytest.raises(CallFailed, match=r"\bk\b") as refused:
            await messages.sending.send(schema.Send(to=["worker@beta"], body=b"twice", key="k"), caller, connection)
        assert (refused.value.exit_code, refused.value.reason) == (2, "key-conflict")
        await until(lambda: beta.panes[beta.gid("worker")].texts, "the text")
        assert len(await alpha.store.sent_rows(None)) == 1


async def test_core_exception_affects_only_the_message_that_caused_it(
    tmp_path: Path, memory: MemoryBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        arrive = beta.gateway.components.inbox.intake.receive

        def breaks(message: object, *rest: object) -> object:
            if message.body == b"poison":  # type: ignore[attr-defined]
                raise KeyError("a bug")
            return arrive(message, *rest)  # type: ignore[arg-type]

        monkeypatch.setattr(beta.gateway.components.inbox.intake, "receive", breaks)
        bad, _ = await alpha.send("worker@beta", b"poison")
        good, _ = await alpha.send("worker@beta", b"good")
        await until_stored(lambda: beta.is_state(good, "worker", "injected"), "the good one")
        await until_stored(lambda: alpha.is_sent_state(bad, beta.gid("worker"), "failed"), "the refusal")
        row = await alpha.store.sent(bad, beta.gid("worker"))
        assert row is not None
        assert row.reason == "refused: internal-error at beta"
        letters = [dead for dead in memory.dead if dead.headers["x-first-death-exchange"] == "fleet.msg"]
        assert [dead.headers["msgId"] for dead in letters] == [bad]


async def test_full_inbox_leaves_the_backlog_on_the_broker_until_there_is_room(
    tmp_path: Path, memory: MemoryBroker
) -> None:
    lead = agent("lead", "alpha", takes="pull", transport="pull")
    async with (
        running("alpha", tmp_path, memory, [lead], limits=InboxLimits(messages=4)) as alpha,
        running("beta", tmp_path, memory, [agent("worker", "beta")]) as beta,
    ):
        await until(lambda: alpha.gid("lead") in beta.gateway.roster.remote_entities, "the roster")
        for _ in range(4):
            await beta.send("lead@alpha")
        queue = memory.model.queues[inbox_queue(alpha.name, InboxQueue(alpha.gid("lead")))[0].name]
        await until(lambda: not queue.consumers, "the pause")
        await until(lambda: beta.gateway.roster.remote_entities[alpha.gid("lead")].full, "the full flag in the roster")
        for _ in range(3):
            await beta.send("lead@alpha")
        assert len(queue.ready) == 3
        for _ in range(2):
            call = alpha.executor.calls.new()
            await alpha.executor.handle(ask.PullRequested(call, "s", alpha.gid("lead"), 50, False, None))
            offered = await alpha.executor.calls.result(call)
            done = alpha.executor.calls.new()
            await alpha.executor.handle(ask.Confirmed(done, "s", offered.cursor))  # type: ignore[attr-defined]
            await until(lambda: not queue.ready, "the backlog")


async def test_opening_an_inbox_twice_consumes_it_once(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        worker = beta.gateway.roster.entities[beta.gid("worker")]
        name = inbox_queue(beta.name, InboxQueue(worker.gid))[0].name
        for groups in (("review",), ("review", "build")):
            call = beta.executor.calls.new()
            await beta.executor.handle(
                AttachRequested(call, agent("worker", "beta", groups=groups, token_hash=b"t" * 32))
            )
            await beta.executor.calls.result(call)
        await until(lambda: (name, "fleet.msg", "broadcast.build") in memory.model.bindings, "the new binding")
        assert memory.consume_calls.count(name) == 1
        msg_id, _ = await alpha.send("worker@beta")
        await until_stored(lambda: beta.is_state(msg_id, "worker", "injected"), "injected")


async def test_inbox_is_reopened_after_the_broker_cancels_its_consumer(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        name = inbox_queue(beta.name, InboxQueue(beta.gid("worker")))[0].name
        beta.broker_session.cancel_consumer(name)
        await until(lambda: memory.consume_calls.count(name) == 2, "consumed again")
        msg_id, _ = await alpha.send("worker@beta")
        await until_stored(lambda: beta.is_state(msg_id, "worker", "injected"), "injected")


async def test_locked_inbox_blocks_no_other_and_opens_when_released(tmp_path: Path, memory: MemoryBroker) -> None:
    name = inbox_queue("beta", InboxQueue(agent("worker", "beta").gid))[0].name  # type: ignore[arg-type]
    memory.model.locked.add(name)
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        await until(lambda: beta.gateway.inbox_state.get(beta.gid("worker")) == "waiting-for-lock", "the wait")
        msg_id, _ = await alpha.send("worker@beta")
        other, _ = await alpha.send("human@beta")
        await until_stored(lambda: beta.is_state(other, "human", "waiting"), "the other inbox")
        memory.model.locked.clear()
        await until_stored(lambda: beta.is_state(msg_id, "worker", "injected"), "injected")
        assert set(beta.gateway.inbox_state.values()) == {"open"}


async def test_queued_message_is_delivered_once_after_a_restart(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        beta.panes[beta.gid("worker")].not_ready = "a draft"
        msg_id, _ = await alpha.send("worker@beta")
        await until_stored(lambda: beta.is_state(msg_id, "worker", "waiting"), "waiting")
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        await until_stored(lambda: alpha.is_sent_state(msg_id, beta.gid("worker"), "injected"), "injected at alpha")
        assert len(beta.panes[beta.gid("worker")].texts) == 1
        assert beta.panes[beta.gid("worker")].outcome is DeliveryOutcome.SUBMITTED
