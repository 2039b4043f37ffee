"""A host restores what vanishes from the broker under its session, and says what it cannot restore."""

import pytest

from fleettrio.core.model.actions import PauseInbox
from fleettrio.core.model.settings import InboxLimits
from fleettrio.core.model.topology import (
    CONTROL,
    DEAD_LETTERS,
    DLX,
    MSG,
    OPS,
    REPORTED_KEY,
    Binding,
    inbox_name,
)
from fleettrio.daemon.broker.connection import Refused
from fleettrio.daemon.doctor import path
from fleettrio.daemon.doctor.broker import topology_problems
from fleettrio.daemon.fleet import dead_letters
from fleettrio.errors import TOPOLOGY_FIX
from tests.support.broker_model.broker import ModelBroker
from tests.support.broker_model.message import Message
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import gid_of
from tests.support.e2e.calls import call
from tests.support.runtime_host import two_hosts, until, until_stored

WORKER = gid_of("worker", "beta")
INBOX = inbox_name("beta", WORKER)


@pytest.fixture
def memory():
    return MemoryBroker(ModelBroker())


def drop_bindings(model, is_dropped):
    for binding in [binding for binding in model.bindings if is_dropped(*binding)]:
        del model.bindings[binding]


def refuse(*_, **__):
    raise Refused(403, "ACCESS_REFUSED - access refused")


async def test_every_exchange_binding_and_unconsumed_queue_returns_in_the_same_session(tmp_path, memory):
    model = memory.model
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        beta.executor.session.inboxes.send_nowait(PauseInbox(WORKER))
        await until(lambda: not model.queues[INBOX].consumers, "the pause")
        before = set(model.exchanges), set(model.queues), set(model.bindings)
        for name in (MSG, CONTROL, DLX, OPS):
            del model.exchanges[name]
        del model.queues[INBOX], model.queues[DEAD_LETTERS]
        drop_bindings(model, lambda _, exchange, __: exchange not in model.exchanges)
        for host in (alpha, beta):
            await host.executor.session.survey.refresh()
        assert (set(model.exchanges), set(model.queues), set(model.bindings)) == before
        assert len(memory.sessions) == 4

        msg_id, _ = await alpha.send("worker@beta")
        await until_stored(lambda: alpha.is_sent_state(msg_id, WORKER, "confirmed"), "the confirm")
        await beta.executor.session.survey.refresh()
        assert beta.executor.session.survey.waiting == 1


async def test_new_session_binds_an_inbox_that_is_too_full_to_be_opened(tmp_path, memory):
    async with two_hosts(tmp_path, memory, limits=InboxLimits(messages=2), deliver=False) as (alpha, beta):
        for _ in range(2):
            await alpha.send("worker@beta")
        await until(beta.gateway.paused_inboxes, "the pause")
        drop_bindings(memory.model, lambda queue, *_: queue == INBOX)
        beta.executor.session.end("a test")
        await until(lambda: (INBOX, MSG, WORKER) in memory.model.bindings, "the binding")
        assert (len(memory.sessions), memory.model.queues[INBOX].consumers) == (6, [])


async def test_reporter_says_that_the_queue_of_reported_letters_is_unbound(tmp_path, memory, monkeypatch):
    monkeypatch.setattr(dead_letters, "RETRY_S", 0.01)
    async with two_hosts(tmp_path, memory, reporters=["beta"]) as (_, beta):
        survey = beta.executor.session.survey
        drop_bindings(memory.model, lambda _, __, key: key == REPORTED_KEY)
        memory.model.inject(Message(exchange=DLX, routing_key="", body=b"letter"))
        memory.flush()
        await until(lambda: survey.is_broken, "the problem")
        assert [check.fix for check in topology_problems("broker", survey)] == [TOPOLOGY_FIX]
        await survey.refresh()
        await until(lambda: not survey.is_broken, "the move")


async def test_removed_binding_and_deleted_queue_stay_away(tmp_path, memory):
    async with two_hosts(tmp_path, memory) as (_, beta):
        session = beta.executor.session
        broadcasts = INBOX, MSG, "broadcast.all"
        assert broadcasts in memory.model.bindings
        await session.broker.unbind([Binding(*broadcasts)])
        await session.survey.refresh()
        assert broadcasts not in memory.model.bindings
        await session.broker.stop_consuming(INBOX)
        await session.broker.delete_queue(INBOX)
        await session.survey.refresh()
        assert INBOX not in memory.model.queues


async def test_exchange_that_the_login_may_not_create_is_a_problem_until_it_is_back(tmp_path, memory, monkeypatch):
    model = memory.model
    async with two_hosts(tmp_path, memory) as (_, beta):
        survey, declare = beta.executor.session.survey, model.declare_exchange
        monkeypatch.setattr(
            model, "declare_exchange", lambda *names, **how: (declare if how["passive"] else refuse)(*names, **how)
        )
        exchange = model.exchanges.pop(MSG)
        drop_bindings(model, lambda _, name, __: name == MSG)
        assert await path.path_checks(beta.executor) == []
        assert (MSG in survey.problem, survey.fix, beta.link) == (True, TOPOLOGY_FIX, "up")
        model.exchanges[MSG] = exchange
        [check] = await path.path_checks(beta.executor)
        assert (check.ok, survey.problem) == (True, "")
        assert (INBOX, MSG, WORKER) in model.bindings


async def test_doctor_finds_an_unbound_dead_letter_queue_and_an_inbox_that_nobody_reads(tmp_path, memory, monkeypatch):
    async with two_hosts(tmp_path, memory) as (_, beta):
        bind = memory.model.bind
        monkeypatch.setattr(memory.model, "bind", lambda *args: (refuse if args[0] == DEAD_LETTERS else bind)(*args))
        drop_bindings(memory.model, lambda queue, *_: queue == DEAD_LETTERS)
        [check] = await path.path_checks(beta.executor)
        assert (check.ok, check.reason, check.fix) == (False, "unroutable", TOPOLOGY_FIX)

        monkeypatch.setattr(path, "LIMIT_S", 0.3)
        await beta.broker_session.stop_consuming(inbox_name("beta", beta.gateway.settings.me.gid))
        [check] = await path.path_checks(beta.executor)
        assert (check.ok, check.reason) == (False, "no-echo")


def test_status_and_metrics_count_dead_letters_only_where_they_may_be_reported(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    fleet.memory_broker.model.inject(Message(exchange=OPS, routing_key=REPORTED_KEY, body=b"letter"))
    for host in (alpha, beta):
        assert [check.ok for check in call(host, "doctor").checks if check.name == "message path"] == [True]
    assert "0 at the broker for this host; dead letters: 1" in " ".join(alpha.ok("status").text.split())
    assert (beta.status().waiting_at_broker, beta.status().dead_letters) == (0, None)
    metrics = call(alpha, "metrics").text
    assert 'fleettrio_dead_letters_stored{state="reported"} 1' in metrics
    assert "fleettrio_broker_waiting_messages 0" in metrics
    assert "dead_letters_stored" not in call(beta, "metrics").text
