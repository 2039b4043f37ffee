"""Messages between the leads of two fleets. Each fleet and the coordinator have a virtual host on a real broker."""

import functools
import json
from collections.abc import Iterator

import pytest

from fleettrio.testing.agents.room import StandIn, TmuxRoom
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import unframe
from fleettrio.wire.kinds import Kind
from tests.support.e2e.calls import attach, wait_state
from tests.support.e2e.leads import Leads, coordinator_check, leads
from tests.support.e2e.wiretap import TappedBroker
from tests.support.e2e.workers import attach_fake_agent


@pytest.fixture(scope="module")
def pair(broker: BrokerNode, room: TmuxRoom) -> Iterator[Leads]:
    with TappedBroker(broker) as tap, leads(tap, room) as pair:
        yield pair


@pytest.fixture
def own_pair(broker, room):
    """Two fleets without leads, which the test may damage."""
    with leads(broker, room) as pair:
        yield pair


@pytest.fixture(scope="module")
def token(pair: Leads) -> str:
    """Attach alpha's lead as a pull agent and return its token."""
    token = attach(pair.alpha, "lead")
    pair.wait_link(pair.alpha, "connected")
    return token


@pytest.fixture(scope="module")
def other_lead(pair: Leads, room: TmuxRoom) -> StandIn:
    """Attach beta's lead as a fake agent in a pane."""
    agent = attach_fake_agent(room, pair.beta, "lead")
    pair.wait_link(pair.beta, "connected")
    return agent


def _journaled_not_party(host: Host, trace_id: str) -> bool:
    return "not-party" in host.cli("trace", trace_id).text


def refusal_count(host: Host) -> int:
    return sum(host.status().refused.values())


def test_message_reaches_other_lead_and_receipt_returns(pair: Leads, token: str, other_lead: StandIn) -> None:
    done = pair.alpha.cli("send", "--coord", "lead-b", "we take src/ui", "--wait=delivered", token=token)
    assert done.code == 0, done.err
    assert "lead.lead-b" in done.err + done.text
    turn = wait_until("the turn", lambda: next(iter(other_lead.turns()), None))
    assert unframe(turn) == "we take src/ui"
    assert "coordination" in turn
    assert "from lead.lead-a (verified)" in turn
    assert "fleettrio send --coord lead-a" in turn
    readable = pair.broker.readable()
    assert (b"lead.lead-b" in readable, b"we take src/ui" in readable) == (True, False)
    assert [bool(item.envelope.sealed) for item in pair.broker.published(kind=Kind.COORD, host="alpha")] == [True]
    assert pair.broker.wait_published(kind=Kind.INJECTED).envelope.sealed


def test_other_lead_can_send_back_to_pull_lead(pair: Leads, token: str, other_lead: StandIn) -> None:
    lead = pair.beta.ok("token", "create", "--name", "lead", "--json").json()["token"]
    sent = pair.beta.ok("send", "--coord", "lead-a", "then we take src/core", "--json", token=lead).json()
    taken = pair.alpha.ok("inbox", "--take", "--wait", "50", "--json", token=token).json()
    assert [message["sender"] for message in taken["messages"]] == ["lead.lead-b"]
    (message,) = sent["messages"]
    wait_state(pair.beta, message["msg_id"], "drained", token=lead)


def test_list_status_and_doctor_show_lead(pair: Leads, token: str) -> None:
    assert "lead-a" in pair.alpha.ok("list").text
    assert "lead-a" in pair.alpha.ok("status").text
    coordination = json.loads(pair.alpha.ok("list", "--json").out)["coordination"]
    assert (coordination["coord_id"], coordination["broker"], coordination["others"]) == (
        "lead-a",
        "connected",
        ["lead-b"],
    )
    check = coordinator_check(pair.alpha)
    assert check["ok"]
    assert "connected" in check["detail"]
    assert check["detail"].count("lead-a") == 2, "lead-a is both the local lead and the dead-letter reporter"


@pytest.mark.parametrize(
    ("arguments", "code", "expected"),
    [
        (("--coord", "lead-x", "hi"), 3, "'lead-x'"),
        (("--coord", "lead-a", "hi"), 2, "'lead-a'"),
        (("--coord", "lead-b", "worker", "hi"), 2, "error: --coord"),
        (("--coord", "lead-b", "hi", "--claim", "k"), 2, "--wait=delivered"),
        (("--coord", "lead-b", "hi", "--wait"), 2, "--wait=delivered"),
    ],
)
def test_invalid_coord_arguments_are_rejected(
    pair: Leads, token: str, arguments: tuple[str, ...], code: int, expected: str
) -> None:
    done = pair.alpha.cli("send", *arguments, token=token)
    assert done.code == code
    assert expected in done.err


def test_operator_may_not_send_as_lead(pair: Leads, token: str) -> None:
    done = pair.alpha.cli("send", "--coord", "lead-b", "hi")
    assert (done.code, "coordinator.lead" in done.err) == (3, True)


def test_mailbox_refuses_other_message_kinds_and_notifies_sender(pair: Leads, other_lead: StandIn) -> None:
    gid = pair.beta.ok("list", "--json").json()["agents"][0]["gid"]
    before, turns = refusal_count(pair.beta), list(other_lead.turns())
    forgeries = (
        pair.forge(pair.alpha, Kind.SEND, gid),
        pair.forge(pair.alpha, Kind.ASK, gid, turnId="t"),
        pair.forge(pair.alpha, Kind.SPAWN, "beta", spawnId=gid),
        pair.forge(pair.alpha, Kind.BROADCAST, "broadcast.all"),
    )
    with pair.raw("alpha") as raw:
        for forged in forgeries:
            assert forged.send(raw) == "ack"
    wait_until("all four are refused", lambda: refusal_count(pair.beta) == before + 4)
    assert list(other_lead.turns()) == turns
    for forged in forgeries:  # alpha's daemon never sent these, so it journals each receipt as `not-party`
        wait_until(
            "alpha gets the receipt", functools.partial(_journaled_not_party, pair.alpha, forged.fields["traceId"])
        )


def test_trusted_host_without_lead_is_refused(pair: Leads, other_lead: StandIn) -> None:
    before = refusal_count(pair.beta)
    with pair.raw("gamma") as raw:
        assert pair.forge(pair.gamma, Kind.COORD, "lead.lead-b").send(raw) == "ack"
    wait_until("the message is refused", lambda: refusal_count(pair.beta) == before + 1)
    assert pair.beta.status().refused["not-authorised"] >= 1


def test_missing_lead_is_reported_and_coordinator_outage_fails_only_its_sends(own_pair: Leads) -> None:
    done = own_pair.alpha.cli("doctor")
    assert done.code == 3
    assert "fleettrio attach --name lead" in " ".join(done.text.split())

    pair, token = own_pair, attach(own_pair.alpha, "lead")
    pair.wait_link(pair.alpha, "connected")
    pair.broker.delete_vhost(pair.vhost)
    pair.wait_link(pair.alpha, "connecting", "refused-login")
    done = pair.alpha.cli("send", "--coord", "lead-b", "are you there?", token=token)
    assert done.code == 8
    assert done.seconds < 30, "the send must not wait for the coordinator"
    assert pair.alpha.status().broker == "connected"
    assert pair.alpha.cli("send", "human", "a local message", token=token).code == 0
    assert not coordinator_check(pair.alpha)["ok"]


def test_broker_plan_and_permissions_support_coordinator(pair: Leads) -> None:
    plan = pair.beta.ok("broker", "plan", "--coordinator").text
    assert "lead.lead-b.mailbox" in plan
    assert "fleet.ops: lead.lead-b" in plan
    assert "fleet.msg" not in plan
    (line,) = pair.beta.ok("broker", "permissions", "beta", "--coordinator", "lead-b", "--json").json()["lines"]
    assert f"set_permissions -p {pair.vhost} beta " in line
    assert r"^lead\.lead\-b\.mailbox$|^control\.beta$" in line


def test_send_help_has_coord_example(pair: Leads) -> None:
    assert "--coord lead-b" in pair.alpha.ok("send", "--help").text
