"""Real sessions in both realms: two fleets on separate in-memory brokers, and a third broker for their leads."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio

from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Accepted
from fleettrio.core.model.envelopes import GatewayIdentity, gateway_of, human_of
from fleettrio.core.model.settings import CoordinatorSettings
from fleettrio.core.model.topology import CONTROL, DLX, OPS, REPORTED_DEAD_LETTERS, Binding, Queue, lead_key
from fleettrio.daemon.broker.port import BrokerSession
from fleettrio.daemon.fleet.realm import CoordinatorRealm
from fleettrio.daemon.fleet.session import Session
from fleettrio.daemon.fleet.supervisor import run_supervisor
from fleettrio.daemon.runtime.calls import CallFailed
from fleettrio.ids import HostId, MsgId
from fleettrio.transports.text.frame import unframe
from fleettrio.wire.sealing import Opener
from fleettrio.wire.signing import Signer, Verifier
from tests.support.broker_model.session import SETTINGS, MemoryBroker
from tests.support.core.builders import TRACE, agent, seed_of
from tests.support.core.leads import LEADS, leads_fleet, mailbox_gid
from tests.support.runtime_host import RuntimeHost, running, until, until_stored

PAIRS = {"alpha": "lead-a", "beta": "lead-b", "gamma": "lead-c"}
FILE = leads_fleet(PAIRS, reporters=("gamma",))
PULLS = {"takes": "pull", "transport": "pull"}
MAILBOX = "lead.lead-b.mailbox"


def coordinator(name: str) -> CoordinatorSettings:
    host = HostId(name)
    me = GatewayIdentity(host, LEADS, gateway_of(LEADS, host), human_of(LEADS, host), 1)
    return CoordinatorSettings(me=me, coord_id=PAIRS[name], lead="lead", fleet=FILE)


@contextlib.asynccontextmanager
async def coordinator_session(shell: RuntimeHost, leads: MemoryBroker) -> AsyncIterator[trio.Event]:
    """Run the host's session with the coordinator. Setting the yielded event stops it gracefully."""
    stopping = trio.Event()
    session = Session(
        settings=SETTINGS,
        open_lanes=leads.open_lanes,
        realm=CoordinatorRealm(shell.executor),
        signer=Signer(LEADS, shell.name, 1, seed_of(shell.name)),
        verifier=Verifier(FILE, Opener([seed_of(shell.name)])),
        body_limit=2**18,
        beat_s=0.2,
        grace_s=1.0,
        stopping=stopping,
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_supervisor, session)
        await until(lambda: shell.gateway.coordination.mailbox.state == "open", f"the mailbox of {shell.name}")
        yield stopping
        nursery.cancel_scope.cancel()


@contextlib.asynccontextmanager
async def two_leads(folder: Path, leads: MemoryBroker) -> AsyncIterator[tuple[RuntimeHost, RuntimeHost]]:
    """Run two hosts on separate fleet brokers. alpha's lead pulls; beta's is in a pane."""
    puller = agent("lead", "alpha", takes="pull", transport="pull")
    async with (
        running("alpha", folder, MemoryBroker(), [puller], coordinator=coordinator("alpha")) as alpha,
        running("beta", folder, MemoryBroker(), [agent("lead", "beta")], coordinator=coordinator("beta")) as beta,
        coordinator_session(alpha, leads),
        coordinator_session(beta, leads),
    ):
        yield alpha, beta


async def coord(shell: RuntimeHost, coord_id: str, body: bytes = b"we take src/ui") -> tuple[MsgId, Accepted]:
    call, msg_id = shell.executor.calls.new(), shell.new_id()
    await shell.executor.handle(
        ask.CoordRequested(
            call=call, sender=shell.gid("lead"), coord_id=coord_id, body=body, msg_id=msg_id, trace_id=TRACE
        )
    )
    result = await shell.executor.calls.result(call)
    assert isinstance(result, Accepted)
    return msg_id, result


async def test_message_reaches_the_other_lead_and_its_receipt_is_stored(tmp_path: Path, memory: MemoryBroker) -> None:
    async with two_leads(tmp_path, memory) as (alpha, beta):
        msg_id, accepted = await coord(alpha, "lead-b")
        assert accepted.rows[0].state == "confirmed"
        await until_stored(lambda: alpha.is_sent_state(msg_id, mailbox_gid("beta"), "injected"), "beta's receipt")
        (text,) = beta.panes[beta.gid("lead")].texts
        assert unframe(text.framed) == "we take src/ui"
        assert "from lead.lead-a" in text.framed


async def test_mailbox_keeps_messages_until_the_lead_reconnects(tmp_path: Path, memory: MemoryBroker) -> None:
    puller = agent("lead", "alpha", takes="pull", transport="pull")
    lead = agent("lead", "beta", takes="pull", transport="pull")
    async with (
        running("alpha", tmp_path, MemoryBroker(), [puller], coordinator=coordinator("alpha")) as alpha,
        coordinator_session(alpha, memory),
        running("beta", tmp_path, MemoryBroker(), [lead], coordinator=coordinator("beta")) as beta,
    ):
        async with coordinator_session(beta, memory):
            pass  # declares the mailbox
        msg_id, _ = await coord(alpha, "lead-b")
        assert not await beta.is_state(msg_id, "lead", "waiting")
        async with coordinator_session(beta, memory):
            await until_stored(lambda: beta.is_state(msg_id, "lead", "waiting"), "the message")
            await until_stored(lambda: alpha.is_sent_state(msg_id, mailbox_gid("beta"), "held"), "the receipt")


async def test_unreachable_coordinator_fails_only_that_send(tmp_path: Path, memory: MemoryBroker) -> None:
    puller = agent("lead", "alpha", takes="pull", transport="pull")
    async with running("alpha", tmp_path, memory, [puller], coordinator=coordinator("alpha")) as alpha:
        msg_id, accepted = await coord(alpha, "lead-b")
        assert (accepted.rows[0].state, accepted.rows[0].reason) == ("failed", "broker-unreachable")
        assert await alpha.is_sent_state(msg_id, mailbox_gid("beta"), "failed")
        assert alpha.link == "up"
        local, _ = await alpha.send("lead")
        assert await alpha.is_state(local, "lead", "waiting")


async def test_only_the_lead_may_send_to_other_leads(tmp_path: Path, memory: MemoryBroker) -> None:
    async with running("alpha", tmp_path, memory, [], coordinator=coordinator("alpha")) as alpha:
        with pytest.raises(CallFailed) as refused:
            await coord(alpha, "lead-b")
        assert refused.value.reason == "not-the-lead"


# --- dead letters from mailboxes


@contextlib.asynccontextmanager
async def sender_and_reporter(folder: Path, leads: MemoryBroker) -> AsyncIterator[tuple[RuntimeHost, RuntimeHost]]:
    """Run alpha as the sender and gamma as the reporter. beta is offline, and its mailbox holds only one message."""
    hosts = {
        name: running(
            name, folder, MemoryBroker(), [agent("lead", name, **PULLS)], connected=False, coordinator=coordinator(name)
        )
        for name in ("alpha", "gamma")
    }
    async with (
        hosts["alpha"] as alpha,
        hosts["gamma"] as gamma,
        coordinator_session(alpha, leads),
        administrator(leads) as admin,
    ):
        queue = Queue(MAILBOX, {"x-dead-letter-exchange": DLX, "x-max-length": 1, "x-overflow": "drop-head"})
        await admin.declare((), (queue,), (Binding(MAILBOX, OPS, lead_key("lead-b")),))
        yield alpha, gamma


@contextlib.asynccontextmanager
async def administrator(leads: MemoryBroker) -> AsyncIterator[BrokerSession]:
    async with leads.open(SETTINGS, 99) as session:
        yield session


def report_count(leads: MemoryBroker, host: str) -> int:
    return sum((publish.exchange, publish.routing_key) == (CONTROL, host) for publish in leads.published)


def archived_count(leads: MemoryBroker) -> int:
    queue = leads.model.queues.get(REPORTED_DEAD_LETTERS)
    return len(queue.ready) if queue else 0


async def test_mailbox_overflow_is_reported_to_the_sender_and_archived(tmp_path: Path, memory: MemoryBroker) -> None:
    async with sender_and_reporter(tmp_path, memory) as (alpha, gamma), coordinator_session(gamma, memory):
        first, _ = await coord(alpha, "lead-b", b"pushed out")
        second, _ = await coord(alpha, "lead-b", b"pushes")
        await until_stored(lambda: alpha.is_sent_state(first, mailbox_gid("beta"), "unknown"), "the report")
        row = await alpha.store.sent(first, mailbox_gid("beta"))
        assert row is not None
        assert row.reason == "overflow"
        await until(lambda: archived_count(memory) == 1, "the archived letter")
        assert memory.dead == []
        assert await alpha.is_sent_state(second, mailbox_gid("beta"), "confirmed")
        assert report_count(memory, "alpha") == 1


async def test_reporter_interrupted_before_archiving_does_not_report_twice(
    tmp_path: Path, memory: MemoryBroker
) -> None:
    async with sender_and_reporter(tmp_path, memory) as (alpha, gamma):
        async with coordinator_session(gamma, memory), administrator(memory) as admin:
            await admin.delete_queue(REPORTED_DEAD_LETTERS, if_empty=False)  # makes archiving fail
            first, _ = await coord(alpha, "lead-b", b"reported once")
            await coord(alpha, "lead-b", b"pushes")
            await until_stored(lambda: alpha.is_sent_state(first, mailbox_gid("beta"), "unknown"), "the report")
        assert archived_count(memory) == 0
        async with coordinator_session(gamma, memory):
            await until(lambda: archived_count(memory) == 1, "the archived letter")
        assert report_count(memory, "alpha") == 1


async def test_host_without_the_report_grant_ignores_dead_letters(tmp_path: Path, memory: MemoryBroker) -> None:
    async with sender_and_reporter(tmp_path, memory) as (alpha, _):
        first, _ = await coord(alpha, "lead-b", b"pushed out")
        await coord(alpha, "lead-b", b"pushes")
        await until(lambda: len(memory.dead) == 1, "the dead letter")
        assert "fleet.dlq" not in memory.consume_calls
        assert await alpha.is_sent_state(first, mailbox_gid("beta"), "confirmed")
