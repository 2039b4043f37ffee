"""Scheduled messages: cancellation, crashes and reminders."""

import re

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import inbox, outcome, wait_injected


@pytest.fixture
def fleet(broker):
    """The test has its own hosts, because it moves their clocks."""
    with Fleet(broker, "alpha", "beta") as fleet:
        yield fleet


def test_scheduled_send_can_be_cancelled_survives_restart_and_reminds_once(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    beta.ok("attach", "--name", "silent", "--command", "true")
    wait_until("alpha sees the agent", lambda: alpha.agent("silent@beta"))
    cancelled = alpha.ok("send", "silent@beta", "never", "--after", "1h", "--json").json()["messages"][0]
    assert cancelled["state"] == "scheduled"
    assert cancelled["short"] in alpha.ok("inbox", "--sent").text
    shown = " ".join(alpha.ok("show", cancelled["short"]).text.split())
    assert "silent@beta" in shown
    assert f"fleettrio cancel {cancelled['short']}" in shown
    assert alpha.ok("cancel", cancelled["short"], "--json").json()["messages"][0]["state"] == "recalled"
    assert outcome(alpha, cancelled["msg_id"]) == ("recalled", "")
    scheduled = alpha.ok("send", "silent@beta", "later", "--after", "1h", "--remind", "1s", "--json").json()[
        "messages"
    ][0]
    alpha.kill()
    beta.stop()
    for host in (beta, alpha):
        host.up({"FLEETTRIO_CLOCK_OFFSET_MS": "3600000"})
    wait_injected(alpha, scheduled["msg_id"])
    wait_until("the reminder arrives", lambda: any(scheduled["short"] in each.preview for each in inbox(alpha)))
    assert re.search(f"{scheduled['short']}.*silent@beta", alpha.ok("inbox", "--take").text)
    alpha.kill()
    alpha.up({"FLEETTRIO_CLOCK_OFFSET_MS": "3660000"})
    assert alpha.ok("inbox", "--all").text.count(f"no answer to {scheduled['short']}") == 1
