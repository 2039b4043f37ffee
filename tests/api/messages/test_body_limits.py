"""Hosts with different body limits."""

import pytest

from fleettrio.client.errors import CallFailed
from fleettrio.errors import FAILED
from fleettrio.testing.waiting import BOUND_S
from tests.support.e2e.calls import attach, call, inbox, send, take, wait_state
from tests.support.e2e.clients import open_client
from tests.support.e2e.responders import new_agent
from tests.support.in_process import InProcessFleet

LIMIT = 2_000


@pytest.fixture(scope="module")
def fleet():
    with InProcessFleet("large", "small") as fleet:
        for name, limit in (("large", 600_000), ("small", LIMIT)):
            fleet[name].stop()
            with fleet[name].paths.config_file.open("a") as settings:
                settings.write(f"[limits]\nbody_bytes = {limit}\n")
            fleet[name].up()
        yield fleet


def test_task_waits_for_the_member_whose_host_accepts_its_size(fleet):
    large = fleet["large"]
    unable = attach(fleet["small"], "unable", role="pool")
    with pytest.raises(CallFailed) as refused:
        send(large, "role:pool", "x" * (LIMIT + 1), any=True)
    assert (refused.value.exit_code, refused.value.reason) == (FAILED, "oversize")
    able = attach(large, "able", role="pool")
    tasks = [send(large, "role:pool", "x" * (LIMIT + 1), any=True).msg_id for _ in range(2)]
    fitting = send(large, "role:pool", "x" * LIMIT, any=True).msg_id
    assert take(fleet["small"], unable)[0].msg_id == fitting
    for _ in tasks:
        call(large, "reply", able, re=take(large, able)[0].msg_id, body=b"done")
    assert [wait_state(large, task, "answered").recipient for task in tasks] == ["able@large"] * 2


def test_sender_is_told_of_a_message_far_above_the_limit(fleet):
    name, _ = new_agent(fleet["small"])
    sent = send(fleet["large"], f"{name}@small", "x" * 500_000)
    assert "malformed" in wait_state(fleet["large"], sent.msg_id, "failed").reason


@pytest.mark.parametrize(("asking", "replying"), [("small", "large"), ("large", "small"), ("small", "small")])
def test_long_reply_arrives_whole_with_its_own_files(fleet, tmp_path, asking, replying):
    body = bytes(range(256)) * 20
    (file := tmp_path / "answer.txt").write_text("notes")
    with (
        open_client(fleet[asking], new_agent(fleet[asking])[1]) as lead,
        open_client(fleet[replying], new_agent(fleet[replying])[1]) as worker,
    ):
        task = lead.send(worker.address, "report", wants_reply=True)
        worker.receive(BOUND_S).reply(body, attach=[file])
        reply = lead.wait(task.id, timeout_s=BOUND_S)
    assert (reply.body, [each.name for each in reply.files]) == (body, [file.name])


def test_long_reply_with_a_key_is_sent_once(fleet):
    large = fleet["large"]
    name, worker = new_agent(large)
    task = send(fleet["small"], f"{name}@large").msg_id
    take(large, worker)
    for _ in range(2):
        call(large, "reply", worker, re=task, body=b"x" * (LIMIT + 1), key="once")
    assert len(inbox(large, worker, sent=True)) == 1


def test_receipts_are_not_subject_to_the_limit(fleet):
    name, worker = new_agent(fleet["large"])
    sent = [send(fleet["small"], f"{name}@large").msg_id for _ in range(40)]
    wait_state(fleet["small"], sent[-1], "held")
    take(fleet["large"], worker, len(sent))
    assert {wait_state(fleet["small"], each, "drained").state for each in sent} == {"drained"}
