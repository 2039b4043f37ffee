"""Whole hosts on the model of LavinMQ, in the cases where that broker differs from RabbitMQ."""

import pytest
from structlog.testing import capture_logs

from fleettrio.core.model import requests as ask
from fleettrio.core.model.actions import PauseInbox
from fleettrio.core.model.broker_software import BrokerSoftware
from fleettrio.core.model.topology import MSG, REPORTED_DEAD_LETTERS, inbox_name
from fleettrio.daemon.broker import publisher
from fleettrio.daemon.broker.declare import DISK_FIX
from fleettrio.daemon.fleet import inboxes
from tests.support.broker_model.broker import ModelBroker
from tests.support.broker_model.message import Message
from tests.support.broker_model.session import MemoryBroker, MemoryLink
from tests.support.core.builders import TRACE, agent, gid_of
from tests.support.runtime_host import running, two_hosts, until, until_stored

WORKER = gid_of("worker", "beta")
INBOX = inbox_name("beta", WORKER)


@pytest.fixture
def memory():
    return MemoryBroker(ModelBroker(is_lavinmq=True))


async def wait_sent(host, msg_id, state, gid=WORKER):
    await until_stored(lambda: host.is_sent_state(msg_id, gid, state), state)
    return await host.store.sent(msg_id, gid)


async def test_dead_letters_are_moved_in_one_session_even_behind_one_that_is_too_large(tmp_path, memory):
    memory.model.max_message_size = 10_000
    async with two_hosts(tmp_path, memory, reporters=["alpha"]):
        for body in (bytes(10_001), b"malformed"):
            memory.model.inject(Message(exchange=MSG, routing_key=WORKER, body=body))
        memory.flush()
        await until(lambda: memory.model.queues[REPORTED_DEAD_LETTERS].bodies == [b"malformed"], "the move")
        assert len(memory.sessions) == 4


async def test_inbox_opens_when_a_lock_ends_long_after_its_connection(tmp_path, memory, monkeypatch):
    monkeypatch.setattr(inboxes, "lock_wait_s", lambda _: 0)
    memory.model.locked.add(INBOX)
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        await until(lambda: beta.gateway.inbox_state[WORKER] == "owned-elsewhere", "the overdue lock")
        msg_id, _ = await alpha.send("worker@beta")
        with capture_logs() as lines:
            memory.model.locked.clear()
            await wait_sent(alpha, msg_id, "injected")
        assert beta.gateway.inbox_state[WORKER] == "open"
        assert [line["queue"] for line in lines if line["event"] == "inbox open again"] == [INBOX]


async def test_locked_inbox_is_not_retried_once_it_is_paused(tmp_path, memory, monkeypatch):
    monkeypatch.setattr(inboxes, "CONCURRENCY", 1)
    memory.model.locked |= {INBOX, other := inbox_name("beta", gid_of("human", "beta"))}
    async with running("beta", tmp_path, memory, [agent("worker", "beta")]) as beta:
        beta.executor.session.inboxes.send_nowait(PauseInbox(WORKER))
        before = memory.consume_calls.count(INBOX)
        await until(lambda: memory.consume_calls.count(other) >= before + 2, "two retries of the other inbox")
        assert memory.consume_calls.count(INBOX) == before


async def test_message_that_a_requeue_pushes_out_of_a_full_inbox_fails_as_overflow(tmp_path, memory):
    async with two_hosts(tmp_path, memory, reporters=["alpha"]) as (alpha, beta):
        await beta.broker_session.stop_consuming(INBOX)
        memory.model.queues[INBOX].arguments["x-max-length-bytes"] = 15_000
        frozen = memory.model.connect().open_channel()
        frozen.consume(INBOX, prefetch=1)
        first, second = [(await alpha.send("worker@beta", bytes(10_000)))[0] for _ in range(2)]
        frozen.connection.lose()
        memory.flush()
        assert (await wait_sent(alpha, first, "failed")).reason == "overflow"
        await wait_sent(alpha, second, "confirmed")


@pytest.mark.parametrize(("product", "version"), [("LavinMQ", "2.8.2"), ("LavinMQ", "2.9.0"), ("RabbitMQ", "3.10.8")])
async def test_broadcast_reaches_the_members_behind_a_full_inbox_once(tmp_path, memory, monkeypatch, product, version):
    monkeypatch.setattr(MemoryLink, "software", BrokerSoftware(product, version))
    memory.model.is_lavinmq = needs_copies = version == "2.8.2"
    members = one, full, two = [agent(name, "beta") for name in ("one", "full", "two")]
    async with running("alpha", tmp_path, memory) as alpha, running("beta", tmp_path, memory, members) as beta:
        await until(lambda: all(each.gid in alpha.gateway.roster.remote_entities for each in members), "the roster")
        for each in members:  # fix the order of the bindings
            binding = inbox_name("beta", each.gid), MSG, "broadcast.all"
            memory.model.bindings[binding] = memory.model.bindings.pop(binding)
        memory.model.queues[inbox_name("beta", full.gid)].force_full = True
        msg_id = alpha.new_id()
        request = {"sender": alpha.gid("human"), "group": "all", "body": b"hear", "msg_id": msg_id, "trace_id": TRACE}
        await alpha.executor.handle(ask.BroadcastRequested(call=alpha.executor.calls.new(), **request))
        for each in (one, two):
            await wait_sent(alpha, msg_id, "injected", each.gid)
        assert (await wait_sent(alpha, msg_id, "outcome-unknown", full.gid)).reason == "partly"
        assert [len(beta.panes[each.gid].texts) for each in members] == [1, 0, 1]
        assert sum(each.exchange == MSG for each in memory.published) == (4 if needs_copies else 1)
        assert memory.dead == []


async def test_burst_arrives_once_and_in_order_after_a_stall_has_lost_a_frame(tmp_path, memory):
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        stalls = iter([False, True])
        memory.model.stalls = lambda message: message.exchange == MSG and next(stalls, False)
        ids = [alpha.new_id() for _ in range(6)]
        request = {"sender": alpha.gid("human"), "to": ("worker@beta",), "trace_id": TRACE}
        await alpha.executor.handle(*(
            ask.SendRequested(call=alpha.executor.calls.new(), body=b"%5000d" % n, msg_ids=(msg_id,), **request)
            for n, msg_id in enumerate(ids)
        ))  # fmt: skip
        for msg_id in ids:
            await wait_sent(alpha, msg_id, "injected")
        rows = await beta.store.lookup_inbox([(msg_id, WORKER) for msg_id in ids])
        assert sorted(rows, key=lambda row: row.seq) == rows
        assert (next(stalls, None), len(memory.sessions)) == (None, 4)


async def test_lone_message_whose_frame_was_lost_needs_no_further_send(tmp_path, memory, monkeypatch):
    monkeypatch.setattr(publisher, "EMPTY_PUBLISH_AFTER_S", 1)
    async with two_hosts(tmp_path, memory) as (alpha, _):
        stalls = iter([True])
        memory.model.stalls = lambda message: message.exchange == MSG and next(stalls, False)
        msg_id, _ = await alpha.send("worker@beta")
        await wait_sent(alpha, msg_id, "injected")
        assert (next(stalls, None), len(memory.sessions), memory.dead) == (None, 4, [])


async def test_low_disk_space_is_named_and_fails_no_queued_message(tmp_path, memory):
    async with two_hosts(tmp_path, memory) as (alpha, _):
        memory.model.is_low_on_disk = True
        msg_id, _ = await alpha.send("worker@beta", queue=True)
        link = alpha.gateway.link
        for refused in ("publishing channel", "can not create queue"):
            await until(lambda refused=refused: refused in link.detail, refused)
            assert (link.close_cause, link.close_fix) == ("", DISK_FIX)
        memory.model.is_low_on_disk = False
        await wait_sent(alpha, msg_id, "injected")


async def test_missing_exchange_is_diagnosed(tmp_path, memory):
    async with two_hosts(tmp_path, memory) as (alpha, _):
        del memory.model.exchanges[MSG]
        await alpha.send("worker@beta")
        await until(lambda: alpha.gateway.link.close_cause == "topology-missing", "the diagnosis")
