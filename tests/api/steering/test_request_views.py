"""Every command shows a permission request verbatim and whole, and one that was cut is approved only explicitly."""

import json

import pytest

import fleettrio
from fleettrio.errors import FAILED
from fleettrio.integrations.harnesses.dialogs import MAX_BYTES
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import call, inbox
from tests.support.e2e.long_requests import CUT, LAST, MARKUP, WHOLE, acp_agent, ask, shows
from tests.support.e2e.steering import refusal
from tests.support.in_process import InProcessFleet


@pytest.fixture(scope="module")
def fleet():
    with InProcessFleet("alpha", "beta") as fleet:
        fleet["alpha"].ok("host", "grant", "alpha", "peek", "approve")
        fleet["alpha"].ok("host", "grant", "beta", "approve")
        fleet.carry(fleet["beta"])
        yield fleet


@pytest.fixture
def desk(fleet):
    return fleet["alpha"]


@pytest.fixture(scope="module")
def shared_agent(fleet, tmp_path_factory):
    with acp_agent(fleet["beta"], tmp_path_factory.mktemp("agent"), fleet["alpha"]) as agent:
        yield agent


@pytest.fixture
def agent(shared_agent):
    (shared_agent.folder / "decisions").unlink(missing_ok=True)
    yield shared_agent
    if dialog := shared_agent.peek().dialog:
        call(shared_agent.host, "deny", agent=shared_agent.name, request=dialog.request)
    shared_agent.wait_status("idle")


def followed(host, agent):
    with host.popen("peek", agent.address, "-f") as process:
        try:
            lines = [process.stdout.readline()]
            while lines[-1] and b"fleettrio deny" not in lines[-1]:
                lines.append(process.stdout.readline())
        finally:
            process.kill()
    return b"".join(lines).decode()


def python_client(host):
    return fleettrio.connect(home=host.env["FLEETTRIO_HOME"], token=host.operator_token)


def test_every_view_has_the_whole_request(agent, desk):
    result, _, message = ask(agent, desk, WHOLE)
    with python_client(desk) as client:
        plain = {"python": client.peek(agent.address).dialog.text}
    plain["json"] = json.loads(desk.ok("peek", agent.address, "--json").text)["dialog"]["text"]
    plain["body"] = desk.ok("show", message.short, "--body").text
    quoted = {
        "local peek": agent.host.ok("peek", agent.name).text,
        "peek": desk.ok("peek", agent.address).text,
        "follow": followed(desk, agent),
        "inbox": desk.ok("inbox").text,
        "show": desk.ok("show", message.short).text,
        "take": desk.ok("inbox", "--take").text,
        "approve": desk.ok("approve", agent.address).text,
    }
    assert [name for name, text in plain.items() if not shows(text, WHOLE)] == []
    assert [name for name, text in quoted.items() if not shows(text, WHOLE, "│ ")] == []
    assert result() == (0, "ran call")


def test_approval_by_id_prints_a_request_that_this_host_has_not_peeked_at(agent, desk):
    result, request, _ = ask(agent, desk, MARKUP)
    assert shows(desk.ok("approve", agent.address, "--request", request, "--json").json()["text"], MARKUP)
    assert result()[0] == 0


def test_request_names_its_locations_and_every_part_of_its_diffs(agent, desk):
    places = [{"path": "/data/customers.db"}, {"path": "/data/orders.db", "line": 7}]
    diffs = [{"type": "diff", "path": path, "oldText": "keep", "newText": ""} for path in ("/a", "/b")]
    _, _, message = ask(agent, desk, title="Delete files", kind="delete", locations=places, content=diffs)
    expected = (
        "[delete] Delete files\nlocation: /data/customers.db\nlocation (2): /data/orders.db:7\n"
        "path: /a\noldText: keep\nnewText: \npath (2): /b\noldText (2): keep\nnewText (2): "
    )
    assert agent.request().text == expected
    assert expected in call(desk, "body", id=message.msg_id).text


@pytest.mark.parametrize("way", ["command", "python"])
def test_cut_request_shows_both_ends_and_needs_the_option(agent, desk, way):
    result, request, _ = ask(agent, desk, CUT)
    text = desk.ok("peek", agent.address).text
    assert (MARKUP in text, LAST in text, "--incomplete" in text.splitlines()[-2]) == (True, True, True)
    for host in (desk, agent.host):
        assert refusal(host, "approve", agent=agent.address, request=request).reason == "request-incomplete"
    if way == "command":
        assert desk.cli("approve", agent.address).code == FAILED
        assert LAST in desk.ok("approve", agent.address, "--incomplete").text
    else:
        with python_client(desk) as client:
            assert client.peek(agent.address).dialog.incomplete
            with pytest.raises(fleettrio.CallFailed):
                client.approve(agent.address, request)
            client.approve(agent.address, request, incomplete=True)
    assert (result(), agent.decisions()) == ((0, "ran call"), ["call allow_once"])


def test_agents_host_guards_a_cut_request_from_a_host_that_may_not_peek(fleet, tmp_path):
    with acp_agent(fleet["alpha"], tmp_path, fleet["beta"]) as agent:
        result, request, _ = ask(agent, fleet["beta"], CUT)
        decision = {"agent": agent.address, "request": request}
        assert refusal(fleet["beta"], "approve", **decision).reason == "request-incomplete"
        assert call(fleet["beta"], "approve", **decision, incomplete=True).text == ""
        assert result()[0] == 0


def test_cut_request_is_allowed_only_by_an_explicit_reply(agent, desk):
    replies = {"1": "reject_once", "yes": "reject_once", "3": "reject_once", "incomplete": "reject_once"}
    replies |= {"4": "reject_always", "1 incomplete": "allow_once", "Yes  incomplete.": "allow_once"}
    for reply in replies:
        result, _, message = ask(agent, desk, CUT)
        sent = call(desk, "reply", re=message.msg_id, body=reply.encode()).messages[0].msg_id
        result()
        if reply == "1":
            wait_until("the refusal is explained", lambda sent=sent: any(one.re == sent for one in inbox(desk)))
    assert agent.decisions() == [f"call {kind}" for kind in replies.values()]


def test_largest_request_reaches_another_host_although_the_sanitiser_enlarges_it(agent, desk):
    ask(agent, desk, "<SYS>" * (MAX_BYTES // 5 - 20))
    dialog = call(desk, "peek", agent=agent.address, lines=200).dialog
    assert (dialog.incomplete, dialog.text.count("SYS>")) == (False, MAX_BYTES // 5 - 20)


@pytest.mark.release
def test_approver_is_told_of_a_request_that_exceeds_the_body_limit(tmp_path):
    with InProcessFleet("small", standalone=True, env={"FLEETTRIO_LIMITS_BODY_BYTES": "4096"}) as fleet:
        host = fleet["small"]
        with acp_agent(host, tmp_path, host) as agent:
            result, request, notice = ask(agent, host, WHOLE)
            assert notice.size < 1_000
            assert shows(call(host, "approve", agent=agent.name, request=request).text, WHOLE)
            assert result()[0] == 0
