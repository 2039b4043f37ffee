"""Tasks that wait for an inactive or exited agent are listed once, with a command that helps."""

import pytest

from fleettrio.core.notify import activity, stalls
from fleettrio.daemon.agents import activity_watch
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.attention import notified, run_command, wait_item, wait_none
from tests.support.e2e.calls import attach, send


@pytest.fixture(autouse=True)
def _short_times(monkeypatch):
    monkeypatch.setattr(activity_watch, "CHECK_S", 0.2)
    monkeypatch.setattr(activity, "INACTIVE_MS", 500)
    monkeypatch.setattr(stalls, "STALL_S", 0.0)


def test_hung_command_is_listed_once_until_it_is_interrupted(laptop, box):
    attach(box, "hung", command=["/bin/sh", "-c", "cat > /dev/null; sleep 600"])
    task = send(laptop, "hung@box")
    wait_until("the sender knows", lambda: "no activity" in laptop.ok("show", task.short, "--json").text)
    item = wait_item(laptop, "inactive")
    assert (item.agent, item.host) == ("hung@box", "box")
    wait_until("both hosts notify", lambda: notified(laptop, "blocked") and notified(box, "blocked"))
    run_command(box, item)
    laptop.ok("interrupt", item.agent)
    wait_none(laptop, "inactive")


def test_exited_recipient_of_a_direct_task_is_listed_until_the_task_is_cancelled(laptop, box):
    attach(box, "coder", command=["/bin/cat"])
    box.ok("detach", "coder")
    task = send(laptop, "coder@box")
    item = wait_item(laptop, "stalled")
    assert (item.reason, item.command) == ("away", "fleettrio relaunch coder@box")
    wait_until("it is notified", lambda: any(item.command in line for line in notified(laptop, "blocked")))
    laptop.ok("cancel", task.short)
    wait_none(laptop, "stalled")


def test_output_of_a_command_is_activity(box, tmp_path):
    script = 'cat > /dev/null; until test -e "$0"; do sleep 0.1; done; echo compiling >&2; sleep 600'
    attach(box, "slow", command=["/bin/sh", "-c", script, str(tmp_path / "go")])
    send(box, "slow")
    since = wait_item(box, "inactive").since
    assert box.ok("peek", "slow", "--json").json()["active_at"] >= since
    (tmp_path / "go").touch()
    wait_until("it counts", lambda: box.ok("peek", "slow", "--json").json()["active_at"] > since)
    box.ok("interrupt", "slow")
