"""The latest release takes part in tasks here: those of several turns, with questions, for `serve`, and that fail."""

import json
import secrets
import shlex
from concurrent.futures import ThreadPoolExecutor

import pytest

import fleettrio
from fleettrio.errors import FAILED
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.compat.releases import mixed_fleet, restart_with, since
from tests.support.e2e.calls import attach, call, inbox, send, take, view, wait_state
from tests.support.e2e.hooked_agent import HookedAgent

QUESTION = {"tool_name": "AskUserQuestion", "tool_input": {"questions": [{"question": "Which port?"}]}}
MODEL = """
    job) PYTHONPATH={} fleettrio send {}-helper@beta "question $$" >&2; echo Waiting.;;
    *) echo "result: $body";;
"""


@pytest.fixture(scope="module")
def room(released):
    with TmuxRoom() as room:
        yield room


@pytest.fixture(scope="module")
def fleet(broker, released, room):
    with mixed_fleet(broker, released, env=room.env) as fleet:
        yield fleet


@pytest.fixture
def mixed(fleet, room):
    """Return the released host beta, and a worker on alpha, which runs the working tree."""
    return fleet["beta"], start_worker(room, fleet["alpha"])


def start_worker(room, host):
    name = f"w{secrets.token_hex(3)}"
    return HookedAgent.start(room, host, name, model=MODEL.format(shlex.quote(host.env["PYTHONPATH"]), name))


def start_helper(beta, worker, folder):
    """Attach a command on beta that answers 42 once the file `go` exists."""
    reply = f'{shlex.join(COMMAND)} reply "$FLEETTRIO_MSG_ID" 42'
    script = f"cat > {folder}/started; until [ -e {folder}/go ]; do sleep 0.1; done; {reply}"
    attach(beta, f"{worker.name}-helper", command=["/bin/sh", "-c", script], seen_from=worker.host)


def wait_waiting(beta, worker, folder):
    wait_until("the worker's turn has ended", lambda: worker.events("stopped") and (folder / "started").exists())
    wait_until("beta lists it as working", lambda: beta.agent(f"{worker.name}@alpha").status == "working")


def test_a_release_answers_a_request_for_its_own_task_and_gets_the_final_answer(mixed, tmp_path):
    beta, worker = mixed
    start_helper(beta, worker, tmp_path)
    lead = attach(beta, "lead")
    task = send(beta, f"{worker.name}@alpha", "job", token=lead).msg_id
    wait_waiting(beta, worker, tmp_path)
    assert view(beta, task, lead).state == "injected"
    (tmp_path / "go").touch()
    (reply,) = take(beta, lead)
    assert (reply.re, reply.body.splitlines()[0]) == (task, b"result: 42")
    wait_until("beta lists it as idle", lambda: beta.agent(f"{worker.name}@alpha").status == "idle")
    assert beta.status().refused == {}


@pytest.mark.parametrize("by_task", [False, True])
def test_a_release_interrupts_a_task_between_turns_and_its_agents_work_for_it(mixed, tmp_path, by_task):
    beta, worker = mixed
    start_helper(beta, worker, tmp_path)
    task = send(beta, f"{worker.name}@alpha", "job").msg_id
    wait_waiting(beta, worker, tmp_path)
    request = call(beta, "peek", agent=f"{worker.name}-helper").task.msg_id
    beta.ok(*(("cancel", task, "--interrupt") if by_task else ("interrupt", f"{worker.name}@alpha")))
    wait_state(beta, task, "ended")
    wait_state(worker.host, request, "ended")


def test_released_sender_answers_a_question_of_the_client(fleet, room):
    alpha, beta = fleet
    worker = HookedAgent.start(room, alpha, "worker", "--hold", "--more", json.dumps(QUESTION))
    lead = attach(beta, "asked", seen_from=alpha)
    send(beta, "worker@alpha", token=lead)
    worker.wait_turns(1)
    worker.open_dialog()
    wait_until("an ask has failed", lambda: inbox(beta, lead, all=True))
    (question,) = take(beta, lead)
    call(beta, "answer", lead, id=question.msg_id, body=b"4711")
    (hook,) = wait_until("the hook exits", lambda: worker.hooks("PermissionRequest"))
    assert "4711" in hook["out"]


def test_worker_serves_a_released_host(fleet):
    new, old = fleet
    token = attach(new, "halves", role="worker", seen_from=old)
    with ThreadPoolExecutor(1) as pool, fleettrio.connect(home=new.env["FLEETTRIO_HOME"], token=token) as client:
        pool.submit(client.serve, lambda task: str(int(task.text) // 2), prefetch=8)
        senders = [old.popen("send", "halves@alpha", body, "--wait") for body in ("2", "4", "six")]
        printed = [b"".join(sender.communicate(timeout=BOUND_S)) for sender in senders]
        assert [sender.returncode for sender in senders] == [0, 0, FAILED]
        assert b"ValueError" in printed[2]
        assert "43210" in old.ok("send", "halves@alpha", "86420", "--wait").text
    assert not old.status().refused


def test_a_released_sender_exits_with_3_if_its_task_fails(fleet):
    new, old = fleet
    token = attach(new, "fails", seen_from=old)
    sender = old.popen("send", "fails@alpha", "job", "--wait")
    with fleettrio.connect(home=new.env["FLEETTRIO_HOME"], token=token) as client:
        client.receive(BOUND_S).fail("ENOSPC")
    assert b"ENOSPC" in b"".join(sender.communicate(timeout=BOUND_S))
    assert sender.returncode == FAILED
    assert not old.status().refused


@since("0.4", all_in_ci=False)
def test_a_task_that_a_release_stored_between_turns_gets_its_final_answer(broker, released, current, tmp_path):
    with TmuxRoom() as room, Fleet(broker, "alpha", "beta", env=room.env | {"PYTHONPATH": str(released)}) as fleet:
        alpha, beta = fleet
        worker = start_worker(room, alpha)
        start_helper(beta, worker, tmp_path)
        task = send(beta, f"{worker.name}@alpha", "job").msg_id
        wait_waiting(beta, worker, tmp_path)
        progress = wait_until("the sender has the progress", lambda: view(beta, task).progress)

        restart_with(alpha, current)

        assert view(alpha, task).progress == progress
        (tmp_path / "go").touch()
        (reply,) = take(beta, None)
        assert (reply.re, reply.body.splitlines()[0]) == (task, b"result: 42")
