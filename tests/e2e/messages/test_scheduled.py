"""Scheduled messages: cancellation, restarts, reminders, and drift since they were written."""

from __future__ import annotations

import json
import os
import re
import time

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import inbox, outcome, take, wait_injected, wait_status_text
from tests.support.repositories import Repo


@pytest.fixture
def fleet(broker):
    """Each test has its own hosts, because some move a clock."""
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
    scheduled = alpha.ok("send", "silent@beta", "later", "--after", "4s", "--remind", "1s", "--json").json()[
        "messages"
    ][0]
    alpha.kill()
    alpha.up()
    wait_injected(alpha, scheduled["msg_id"])
    wait_until("the reminder arrives", lambda: any(scheduled["short"] in each.preview for each in inbox(alpha)))
    assert re.search(f"{scheduled['short']}.*silent@beta", alpha.ok("inbox", "--take").text)
    alpha.kill()
    alpha.up({"FLEETTRIO_CLOCK_OFFSET_MS": "60000"})
    assert alpha.ok("inbox", "--all").text.count(f"no answer to {scheduled['short']}") == 1


def test_scheduled_message_keeps_its_paths_and_stale_policy(fleet, tmp_path):
    alpha = fleet["alpha"]
    repo = Repo.new(tmp_path / "project", a_py="one\n", b_py="one\n")
    token = alpha.ok("attach", "--name", "w", "--json", cwd=repo.folder).json()["token"]

    def schedule(text, *options):
        return alpha.ok("send", "w", text, "--after", "1h", *options, cwd=repo.folder).text.split()[0]

    dropped = schedule("dropped", "--path", "a.py", "--on-stale", "drop")
    schedule("noted", "--path", "a.py")
    schedule("unchanged", "--path", "b.py", "--on-stale", "drop")
    repo.write(0, a_py="two\n")
    os.utime(repo.folder / "a.py")  # after the message was written, but long before it is due
    alpha.stop()
    alpha.up({"FLEETTRIO_CLOCK_OFFSET_MS": str(2 * 3_600_000)})
    notes = {message.body.decode(): "a.py" in message.stale for message in take(alpha, token, 2)}
    wait_status_text(alpha, dropped, "stale-dropped")
    assert notes == {"noted": True, "unchanged": False}


def test_lines_reports_the_due_time(fleet):
    line = json.dumps({"to": "human", "text": "x", "after_s": 600}).encode()
    before = time.time()
    [status] = fleet["beta"].ok("send", "--lines", given=line).json()["messages"]
    assert int(before) + 600 <= status["at"] / 1000 <= time.time() + 600
