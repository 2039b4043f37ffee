"""An unavailable agent, as the commands and the dashboard of its own host and of another one show it."""

import itertools
import json
import sys
import time

import msgspec
import pytest
from playwright.sync_api import expect

from fleettrio.cli.common.fleet_view import format_state
from fleettrio.errors import FAILED
from fleettrio.testing.dashboard import running_dashboard
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send, wait_state
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.metrics import Exposition

WORDS, KEY = "<b>No luck</b>", "sk-ant-api03-Secret"
CLIENT = """
import json, pathlib, sys
for line in sys.stdin:
    outage = json.loads(pathlib.Path(sys.argv[1]).read_text())
    result = {"problem": outage["text"], "outage": outage} if outage else {"text": "done"}
    print(json.dumps({"type": "result", **result}), flush=True)
"""


@pytest.fixture(scope="module")
def fleet(broker):
    with Fleet(broker, "alpha", "beta", env={"FLEETTRIO_HOST_ENCRYPTION": "auto"}) as fleet:
        for grant in ("pause", "peek"):
            fleet["alpha"].ok("host", "grant", "alpha", grant)
        yield fleet
        for agent in call(fleet["alpha"], "list").agents:  # a stream agent outlives its daemon
            if agent.takes == "push":
                fleet[agent.host].ok("detach", agent.name)


def checks(host, address):
    report = host.cli("doctor", "--json").json()["checks"]
    return [(check["reason"], check["ok"], check["warning"]) for check in report if address in check["name"]]


@pytest.mark.parametrize("reason", ["usage-limit", "login"])
def test_the_cause_is_shown_everywhere_until_the_agent_is_resumed(fleet, page, open_page, tmp_path, reason):
    alpha, beta, address, is_limit = fleet["alpha"], fleet["beta"], f"{reason}@beta", reason == "usage-limit"
    until, file = (int(time.time()) + 3_600) * 1_000 if is_limit else None, tmp_path / "outage.json"
    file.write_text(json.dumps({"reason": reason, "text": f"{WORDS} {KEY}", "until": until or 0}))
    attach(beta, reason, command=[sys.executable, "-c", CLIENT, str(file)], stream=True, harness="pi")
    send(alpha, address)
    wait_until("alpha knows", lambda: any(agent.unavailable for agent in call(alpha, "list").agents))
    queued = send(alpha, address)
    assert queued.reason == "unavailable"

    for host in (alpha, beta):
        (listed,) = (one for one in host.ok("list", "--json").json()["agents"] if one["address"] == address)
        assert listed["status"] == "blocked"
        assert listed["unavailable"] == {"reason": reason, "text": f"{WORDS} [masked]", "until": until}
        for command in ((), ("list",), ("peek", address)):
            text = " ".join(host.ok(*command).text.split())
            assert (text.count(WORDS), "fleettrio peek" in text) == (1, False)
            assert f"fleettrio resume {address}" in text
    with raw_mcp_client(alpha, alpha.operator_token) as mcp:
        mcp.initialize()
        agents = mcp.call("fleet_list")["structuredContent"]["agents"]
    assert [one["unavailable"].split()[0] for one in agents if one["name"] == address] == [reason]
    assert "all checks passed" not in alpha.cli("doctor").text
    assert checks(alpha, address) == [(reason, True, True)]
    assert checks(beta, address) == [(reason, is_limit, is_limit)]
    assert beta.cli("status", "--check").code == (0 if is_limit else FAILED)
    metrics = Exposition(beta.ok("metrics").text)
    assert metrics("agents_unavailable", reason=reason) == metrics("agents_unavailable") == 1

    with running_dashboard(beta) as url:  # alpha does not manage beta, so it has no item
        item = open_page(url).locator("#attention li[data-kind=unavailable]")
        expect(item).to_contain_text(WORDS)
        expect(item.locator("time")).to_have_count(int(is_limit))
        expect(item.locator("[data-action=resume]")).to_have_attribute("data-target", address)
    page.locator(f"[data-agent='{address}'] a.agent").click()
    summary = page.locator("#detail article[data-key=summary]")
    expect(page.locator("#detail article[data-key=task]")).to_be_visible()
    expect(summary).to_contain_text(WORDS)
    expect(page.locator("#detail article[data-key=dialog]")).to_have_count(0)
    file.write_text("null")
    summary.locator("[data-action=resume]").click()
    expect(summary).not_to_contain_text(WORDS)
    wait_state(alpha, queued.msg_id, "answered")
    wait_until("alpha knows", lambda: not any(agent.unavailable for agent in call(alpha, "list").agents))
    assert checks(alpha, address) == checks(beta, address) == []


def test_a_resting_member_is_shown_until_it_is_resumed(fleet, page, tmp_path):
    alpha, file = fleet["alpha"], tmp_path / "outage.json"
    file.write_text("null")
    attach(alpha, "good", role="crew", command=[sys.executable, "-c", CLIENT, str(file)], stream=True)
    wait_state(alpha, send(alpha, "role:crew", any=True).msg_id, "answered")
    attach(alpha, "bad", role="crew", command=["sh", "-c", "cat >/dev/null; exit 1"])

    def rests():
        wait_state(alpha, send(alpha, "role:crew", any=True).msg_id, "answered", "ended")
        return alpha.agent("bad@alpha").resting

    wait_until("bad rests", rests)
    assert "fleettrio resume bad@alpha" in " ".join(alpha.ok("list").text.split())
    assert checks(alpha, "bad@alpha") == [("resting", True, True)]
    row = page.locator("[data-agent='bad@alpha']")
    expect(row.locator(".badge[data-value=resting]")).to_be_visible()
    row.locator("a.agent").click()
    expect(page.locator("#detail [data-reason=resting]")).to_be_visible()
    assert alpha.ok("resume", "bad", "--json").json()["resumed"]
    assert alpha.agent("bad@alpha").resting is None


def test_a_disconnected_client_has_the_state_that_list_shows(fleet, page):
    script = "agent => import('./widgets.js').then(widgets => widgets.agentState(agent))"
    for status, disconnected in itertools.product(("idle", "working"), (False, True)):
        agent = msgspec.structs.replace(fleet["alpha"].agent("human@alpha"), status=status, disconnected=disconnected)
        assert page.evaluate(script, msgspec.to_builtins(agent)) == format_state(agent)
