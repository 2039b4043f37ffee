"""Scheduled messages: their due time, and drift since they were written."""

import json
import os
import time

import pytest

from tests.support.e2e.calls import take, wait_status_text
from tests.support.in_process import InProcessFleet
from tests.support.repositories import Repo


@pytest.fixture
def fleet():
    """Each test has its own hosts, because some move a clock."""
    with InProcessFleet("alpha", "beta") as fleet:
        yield fleet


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
