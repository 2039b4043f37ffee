"""Each release takes part in tasks that last several turns here."""

import shlex

import pytest

from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import ReleasedFleet, restart_with
from tests.support.e2e.calls import attach, call, send, take, view, wait_state
from tests.support.e2e.hooked_agent import HookedAgent

pytestmark = pytest.mark.slow

MODEL = """
    job) fleettrio send helper@beta "question $$" >&2; echo Waiting.;;
    *) echo "result: $body";;
"""


@pytest.fixture
def mixed(broker, released, current):
    """Yield the released host beta, and a worker on alpha, which runs the working tree."""
    with (
        TmuxRoom() as room,
        ReleasedFleet(broker, "alpha", "beta", env={**room.env, "PYTHONPATH": str(released)}) as fleet,
    ):
        restart_with(fleet["alpha"], current)
        fleet.wait_heard()
        yield fleet["beta"], HookedAgent.start(room, fleet["alpha"], "worker", model=MODEL)


def start_helper(beta, worker, folder):
    """Attach a command on beta that answers 42 once the file `go` exists."""
    reply = f'{shlex.join(COMMAND)} reply "$FLEETTRIO_MSG_ID" 42'
    script = f"cat > {folder}/started; until [ -e {folder}/go ]; do sleep 0.1; done; {reply}"
    attach(beta, "helper", command=["/bin/sh", "-c", script], seen_from=worker.host)


def wait_waiting(beta, worker, folder):
    wait_until("the worker's turn has ended", lambda: worker.events("stopped") and (folder / "started").exists())
    wait_until("beta lists it as working", lambda: beta.agent("worker@alpha").status == "working")


def test_a_release_answers_a_request_for_its_own_task_and_gets_the_final_answer(mixed, tmp_path):
    beta, worker = mixed
    start_helper(beta, worker, tmp_path)
    lead = attach(beta, "lead")
    task = send(beta, "worker@alpha", "job", token=lead).msg_id
    wait_waiting(beta, worker, tmp_path)
    assert view(beta, task, lead).state == "injected"
    (tmp_path / "go").touch()
    (reply,) = take(beta, lead)
    assert (reply.re, reply.body.splitlines()[0]) == (task, b"result: 42")
    wait_until("beta lists it as idle", lambda: beta.agent("worker@alpha").status == "idle")
    assert beta.status().refused == {}


@pytest.mark.parametrize("released", ["0.3"], indirect=True)
@pytest.mark.parametrize("by_task", [False, True])
def test_a_release_interrupts_a_task_between_turns_and_its_agents_work_for_it(mixed, tmp_path, by_task):
    beta, worker = mixed
    start_helper(beta, worker, tmp_path)
    task = send(beta, "worker@alpha", "job").msg_id
    wait_waiting(beta, worker, tmp_path)
    request = call(beta, "peek", agent="helper").task.msg_id
    beta.ok(*(("cancel", task, "--interrupt") if by_task else ("interrupt", "worker@alpha")))
    wait_state(beta, task, "ended")
    wait_state(worker.host, request, "ended")
