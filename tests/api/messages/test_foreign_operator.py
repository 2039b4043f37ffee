"""A message is marked if its sender is the operator of a host that is not the user's own."""

import secrets

import pytest

from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import FOREIGN_OPERATOR
from tests.support.e2e.calls import attach, call, inbox, send, take
from tests.support.e2e.fleet_files import revision
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.in_process import InProcessFleet


@pytest.fixture(scope="module")
def fleet():
    with InProcessFleet("desk", "laptop", "guest") as fleet:
        fleet["desk"].ok("host", "grant", "laptop", "--own")
        fleet["desk"].ok("host", "grant", "guest", "peek", "interrupt", "approve")
        desk = fleet["desk"]
        wait_until(
            "it is in effect", lambda: [row.fleet_rev for row in desk.status().fleet.hosts] == [revision(desk)] * 3
        )
        yield fleet


def views_of_a_task(sender, host):
    """Return the text of an operator's task in each form in which an agent on `host` can fetch it."""
    name = f"a{secrets.token_hex(3)}"
    token = attach(host, name, seen_from=sender)
    short = send(sender, f"{name}@{host.name}", "the task").short
    wait_until("it arrives", lambda: inbox(host, token))
    texts = [host.ok("show", short, "--framed", token=token).text, host.ok("inbox", "--take", token=token).text]
    with raw_mcp_client(host, attach(host, f"{name}-mcp", seen_from=sender)) as client:
        client.initialize("other")
        short = send(sender, f"{name}-mcp@{host.name}", "the task").short
        texts.append(client.call("fleet_poll", wait_s=30)["content"][0]["text"])
        texts.append(client.call("fleet_read", id=short)["content"][0]["text"])
    assert all("the task" in text for text in texts)
    return texts


@pytest.mark.parametrize(
    ("sender", "recipient", "is_foreign"),
    [
        ("guest", "desk", True),
        ("desk", "guest", True),
        ("laptop", "desk", False),
        ("desk", "laptop", False),
        ("guest", "guest", False),
    ],
)
def test_every_view_says_whether_the_operator_is_foreign(fleet, sender, recipient, is_foreign):
    assert {FOREIGN_OPERATOR in text for text in views_of_a_task(fleet[sender], fleet[recipient])} == {is_foreign}


def test_only_an_operators_message_to_an_agent_is_marked(fleet):
    desk, guest = fleet["desk"], fleet["guest"]
    token, peer = attach(desk, "reader", seen_from=guest), attach(guest, "peer")
    send(guest, "reader@desk", "by a person")
    send(guest, "reader@desk", "by an agent", token=peer)
    send(guest, "human@desk", "to a person")
    marks = {message.body: message.foreign_operator for message in (*take(desk, token, 2), *take(desk, None))}
    assert marks == {b"by a person": True, b"by an agent": False, b"to a person": False}


def test_fleet_without_own_hosts_gets_the_same_task_with_the_mark_until_the_grant():
    with InProcessFleet("desk", "server") as fleet:
        desk, server = fleet["desk"], fleet["server"]
        token = attach(server, "worker", seen_from=desk)
        short = send(desk, "worker@server", "the task", wants_reply=True).short
        take(server, token)

        def lines():
            """Return the frame's lines after the first, which shows the age, without their tags."""
            return [line.split("] ")[-1] for line in call(server, "framed", token, id=short).text.splitlines()[1:]]

        before = lines()
        desk.ok("host", "grant", "server", "--own")
        wait_until("the mark is gone", lambda: FOREIGN_OPERATOR not in lines())
        before.remove(FOREIGN_OPERATOR)
        assert before == lines()
