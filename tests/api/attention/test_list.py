"""The laptop lists, resolves, dismisses and notifies what needs the operator on the box."""

import pytest

from fleettrio.errors import USAGE
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.attention import fail_task, items, notified, run_command, wait_item, wait_none
from tests.support.e2e.calls import attach, call, send, take, take_texts, wait_state
from tests.support.e2e.steering import refusal
from tests.support.in_process import InProcessFleet


def test_unread_messages_on_the_box_are_read_and_answered_from_the_laptop(laptop, box, tmp_path):
    token, text = attach(box, "worker"), "x" * 250_000  # its JSON takes more than one host call
    (tmp_path / "log").write_text("failed\n")
    box.ok("send", "human@box", "-", "--attach", str(tmp_path / "log"), token=token, given=text.encode())
    item = wait_item(laptop, "message")
    assert (item.agent, item.preview[-2:]) == ("worker@box", "x…")
    assert laptop.ok("status", "--json").json()["attention"][0]["id"] == item.id
    assert item.command in laptop.ok().text
    wait_until("it is notified", lambda: any(item.agent in line for line in notified(laptop, "reply")))
    assert "xxx" not in "".join(notified(laptop, "reply"))

    assert laptop.ok("show", item.id, "--body").text == text
    laptop.ok("files", item.id, "--to", str(tmp_path / "saved"))
    assert (tmp_path / "saved/log").read_text() == "failed\n"
    assert item.id in run_command(laptop, item).text
    assert items(laptop) == items(box) == []
    laptop.ok("reply", item.id, "go on")
    assert [*take_texts(box, token)] == ["go on"]


def test_question_on_the_box_is_answered_from_the_laptop(laptop, box):
    token = attach(box, "worker")
    with box.client() as listener:
        listener.call("pull", {"listen": True, "id": "none"})
        asker = box.popen("ask", "human@box", "which port?", token=token)
        item = wait_item(laptop, "question")
        assert (item.preview, item.until > item.since) == ("which port?", True)
        run_command(laptop, item)
        assert b"TEXT" in asker.communicate()[0]
        assert asker.returncode == 0
    wait_none(laptop)


def test_held_messages_are_listed_until_their_command_releases_them(laptop, box):
    lead, worker = attach(box, "lead"), attach(box, "worker")
    laptop.ok("pause", "worker@box")
    for _ in range(2):
        send(box, "worker", token=lead)
    item = wait_item(laptop, "held")
    assert (item.reason, item.count, item.agent) == ("paused", 2, "worker@box")
    run_command(laptop, item)
    assert len(take(box, worker, 2)) == 2

    attach(box, "echo", command=["/bin/echo", "done"])
    for _ in range(4):
        send(box, "echo", "again", token=lead)
    held = items(laptop, "held")
    assert {item.reason for item in held} == {"loop"}
    wait_until("it is notified", lambda: notified(laptop, "loop"))
    for item in held:
        run_command(laptop, item)
    wait_none(laptop, "held")


def test_owner_is_not_told_of_the_rights_that_it_gave(laptop, box):
    laptop.ok("host", "grant", "laptop", "spawn:tester")
    wait_item(box, "message")
    assert items(laptop) == []


def test_host_without_the_right_is_refused(fleet, laptop, box):
    send(laptop, "human@laptop", "private")
    assert items(box) == []
    assert refusal(box, "on_host", host="laptop", method="inbox").reason == "not-granted"
    assert refusal(laptop, "on_host", host="box", method="down", code=USAGE).reason == "usage"
    assert refusal(laptop, "on_host", host="box", method="attention", code=USAGE).reason == "usage"
    assert laptop.ok("status", "--json", token=attach(laptop, "agent")).json()["attention"] is None

    for host in fleet:
        laptop.ok("host", "grant", host.name, "own")
    assert wait_item(box, "unreached").reason == "not-granted"

    box.stop()
    box.up({"FLEETTRIO_HOST_REMOTE_STEERING": "false"})
    wait_until("the box refuses", lambda: [item.reason for item in items(laptop, "unreached")] == ["steering-off"])


@pytest.fixture
def alone():
    with InProcessFleet("laptop", standalone=True) as fleet:
        yield fleet["laptop"]


def test_rerun_resolves_the_task_that_it_replaces(alone):
    task = fail_task(alone, key="k")
    assert [item.msg_id for item in items(alone)] == [task]
    again = fail_task(alone, key="k", rerun_failed=True)
    assert [item.msg_id for item in items(alone)] == [again] != [task]


def test_task_that_a_lead_interrupted_is_not_listed(alone):
    lead = attach(alone, "lead")
    attach(alone, "slow", command=["/bin/sh", "-c", "cat > /dev/null; sleep 600"])
    task = send(alone, "slow", token=lead).msg_id
    wait_state(alone, task, "injected")
    alone.ok("cancel", task, "--interrupt", token=lead)
    wait_state(alone, task, "ended")
    failed = fail_task(alone, token=lead)
    assert wait_item(alone, "task").msg_id == failed


def test_task_of_a_removed_agent_keeps_its_name(alone):
    fail_task(alone)
    alone.ok("stop", "broken")
    assert [item.agent for item in items(alone) if item.kind == "task"] == ["broken@laptop"]


def test_conversation_of_a_replaced_agent_keeps_its_name(laptop, box):
    attach(box, "worker")
    task = send(laptop, "worker@box", wants_reply=False).msg_id
    box.ok("stop", "worker")
    wait_until("it is gone", lambda: not laptop.agent("worker@box"))
    attach(box, "worker")
    views = call(laptop, "overview").conversations
    assert [view.recipient for view in views if view.msg_id == task] == ["worker@box"]
    assert {view.recipient for view in call(laptop, "trace", id=task).messages} == {"worker@box"}


def test_long_list_counts_what_it_leaves_out(alone):
    for number in range(103):
        send(alone, "human", f"note {number}")
    *listed, more = items(alone)
    assert (len(listed), more.kind, more.reason, more.count) == (100, "more", "message", 3)
    assert call(alone, "dismiss", ids=[more.id]).count == 103
    assert items(alone) == []
