"""Dead letters at the coordinator's broker: the sending lead is notified, and the operator can retry or drop them."""

import time
from collections.abc import Iterator, Mapping

import pytest

from fleettrio.core.model.topology import DLX, OPS, LeadQueue, inbox_queue, lead_key
from fleettrio.ids import Gid, HostId
from fleettrio.schema.dead_letters import DeadLetter
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import message_count, replace_queue
from tests.support.e2e.calls import attach, call, outcome, view
from tests.support.e2e.leads import Leads, leads

MAILBOX = "lead.lead-b.mailbox"
SHORT_TTL: dict[str, str | int] = {"x-message-ttl": 200}
ONE_SLOT: dict[str, str | int] = {"x-max-length": 1, "x-overflow": "drop-head"}
DEFAULT_ARGUMENTS = inbox_queue(HostId("beta"), LeadQueue(Gid(""), coord_id="lead-b"))[0].arguments


@pytest.fixture(scope="module")
def pair(broker: BrokerNode, room: TmuxRoom) -> Iterator[Leads]:
    """Attach both leads as pull agents, then stop beta. alpha sends the messages and reports the dead letters."""
    with leads(broker, room) as pair:
        for host in (pair.alpha, pair.beta):
            attach(host, "lead", takes="pull")
            pair.wait_link(host, "connected")
        pair.beta.stop()
        yield pair


@pytest.fixture(scope="module")
def token(pair: Leads) -> str:
    return str(pair.alpha.ok("token", "create", "--name", "lead", "--json").json()["token"])


def replace_mailbox(pair: Leads, arguments: Mapping[str, str | int]) -> None:
    """Replace the mailbox of beta's lead with an empty queue that has these arguments."""
    replace_queue(pair, MAILBOX, {"x-dead-letter-exchange": DLX, **arguments}, (OPS, lead_key("lead-b")))


def send_to_lead(pair: Leads, token: str, body: str) -> str:
    # Ignore the exit code: the message may be dead-lettered and reported before the command returns.
    sent = pair.alpha.cli("send", "--coord", "lead-b", body, "--json", token=token).json()["messages"][0]
    return str(sent["msg_id"])


def show_text(host: Host, msg_id: str, token: str) -> str:
    return " ".join(host.cli("show", msg_id, token=token).text.split())


def dead_letters(pair: Leads) -> list[DeadLetter]:
    return call(pair.alpha, "dlq_list", coordinator=True).letters


def dead_letters_by_id(pair: Leads) -> dict[str, DeadLetter]:
    return {letter.msg_id: letter for letter in dead_letters(pair)}


def dead_letter_count(pair: Leads, msg_id: str) -> int:
    """Return how many times the message appears among the reported dead letters."""
    return sum(letter.msg_id == msg_id for letter in dead_letters(pair))


def wait_for_dead_letter(pair: Leads, msg_id: str) -> DeadLetter:
    return wait_until("the dead letter is listed", lambda: dead_letters_by_id(pair).get(msg_id))


def reported_reasons(pair: Leads, msg_id: str, token: str) -> list[str]:
    """Return the reason of each dead-letter report for the message."""
    journal = call(pair.alpha, "trace", id=view(pair.alpha, msg_id, token).trace_id, local=True).journal
    return [line.reason for line in journal if (line.what, line.msg_id) == ("dead-letter", msg_id)]


def test_expiry_in_mailbox_is_reported_to_sender(pair: Leads, token: str) -> None:
    replace_mailbox(pair, SHORT_TTL)
    msg_id = send_to_lead(pair, token, "nobody opens this in time")
    wait_until("alpha's lead is notified", lambda: outcome(pair.alpha, msg_id, token) == ("unknown", "expired"))
    letter = wait_for_dead_letter(pair, msg_id)
    assert (letter.kind, letter.sender, letter.queue) == ("COORD", "lead.lead-a", MAILBOX)
    assert (letter.reason, reported_reasons(pair, msg_id, token)) == ("expired", ["expired"])


def test_mailbox_overflow_is_reported_once_per_attempt(pair: Leads, token: str) -> None:
    replace_mailbox(pair, ONE_SLOT)
    msg_id = send_to_lead(pair, token, "pushed out")
    send_to_lead(pair, token, "pushes")
    wait_until("alpha's lead is notified", lambda: outcome(pair.alpha, msg_id, token) == ("unknown", "overflow"))
    failed_at = time.time()
    assert f"fleettrio send --retry {msg_id[-8:]}" in show_text(pair.alpha, msg_id, token)
    wait_for_dead_letter(pair, msg_id)
    assert reported_reasons(pair, msg_id, token) == ["overflow"]
    wait_until("two seconds have passed", lambda: time.time() > failed_at + 2)  # `x-death` times are in whole seconds
    pair.alpha.cli("send", "--retry", msg_id, "pushed out", token=token)
    send_to_lead(pair, token, "pushes again")
    wait_until("the second overflow is reported", lambda: reported_reasons(pair, msg_id, token) == ["overflow"] * 2)
    wait_until("alpha's lead is notified", lambda: outcome(pair.alpha, msg_id, token) == ("unknown", "other-copy"))
    wait_until("the reporter has moved the second dead letter", lambda: dead_letter_count(pair, msg_id) == 2)


def test_reporter_crash_between_report_and_move_does_not_duplicate_report(pair: Leads, token: str) -> None:
    replace_mailbox(pair, ONE_SLOT)
    alpha = pair.alpha
    alpha.stop()
    alpha.up(env={"FLEETTRIO_FAILPOINT": "D1-reported"})
    pair.wait_link(alpha, "connected")
    msg_id = send_to_lead(pair, token, "reported once")
    alpha.cli("send", "--coord", "lead-b", "pushes", token=token)  # the daemon may crash before it responds
    assert alpha.wait_end() == 137
    alpha.up()
    pair.wait_link(alpha, "connected")
    wait_for_dead_letter(pair, msg_id)
    wait_until("alpha's lead is notified", lambda: outcome(alpha, msg_id, token) == ("unknown", "overflow"))
    assert reported_reasons(pair, msg_id, token) == ["overflow"]
    assert message_count(pair, "fleet.dlq") == 0


def test_retried_dead_letter_is_delivered_and_receipt_overrides_failure(pair: Leads, token: str) -> None:
    replace_mailbox(pair, ONE_SLOT)
    msg_id = send_to_lead(pair, token, "in the end it is read")
    send_to_lead(pair, token, "pushes")
    letter = wait_for_dead_letter(pair, msg_id)
    command = f"fleettrio dlq retry {letter.short} --coordinator"
    assert command in " ".join(pair.alpha.ok("dlq", "show", letter.short, "--coordinator").text.split())
    replace_mailbox(pair, DEFAULT_ARGUMENTS)
    assert letter.short in pair.alpha.ok("dlq", "retry", letter.short, "--coordinator").text
    assert msg_id not in dead_letters_by_id(pair)
    pair.beta.up()
    lead = pair.beta.ok("token", "create", "--name", "lead", "--json").json()["token"]
    taken = pair.beta.ok("inbox", "--take", "--wait", "50", "--json", token=lead).json()["messages"]
    assert [message["msg_id"] for message in taken] == [msg_id]
    wait_until("the other lead's receipt arrives", lambda: outcome(pair.alpha, msg_id, token)[0] == "drained")
    pair.beta.stop()


def test_coordinator_dead_letters_require_reporter_permissions(pair: Leads, token: str) -> None:
    replace_mailbox(pair, SHORT_TTL)
    wait_for_dead_letter(pair, send_to_lead(pair, token, "to be dropped"))
    replace_mailbox(pair, DEFAULT_ARGUMENTS)
    pair.beta.up()
    pair.wait_link(pair.beta, "connected")
    refused = pair.beta.cli("dlq", "list", "--coordinator")
    pair.beta.stop()
    assert refused.code == 3
    assert refused.text == ""
    assert "broker permissions beta --coordinator lead-b --reporter" in refused.err
    (line,) = pair.alpha.ok("broker", "permissions", "alpha", "--coordinator", "lead-a", "--reporter").text.splitlines()
    assert r"^fleet\.dlq" in line
    assert pair.alpha.ok("dlq", "list", "--coordinator", "--json").json()["letters"]
    pair.alpha.ok("dlq", "drop", "--all", "--coordinator", "--yes")
    assert dead_letters_by_id(pair) == {}
    assert pair.alpha.ok("dlq", "list", "--json").json()["letters"] == []
