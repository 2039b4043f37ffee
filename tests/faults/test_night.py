"""A batch finishes overnight, through usage limits and broken workers. `tests/real` repeats this with real clients."""

import contextlib
import os
import signal
import sys

import pytest

from fleettrio.testing.agents import acp
from fleettrio.testing.agents.failures import OVERFLOW
from fleettrio.testing.agents.model import Model, task_text
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.transports.text.frame import FrameInfo, frame
from tests.support.e2e import night
from tests.support.e2e.hooked_agent import HookedAgent
from tests.support.e2e.night import ROLE, TASKS, Batch, Cast, Member

RESET_S = 8
EVERY_CLIENT = Cast("claude", "codex", "acp", "claude")


@contextlib.contextmanager
def scripted(broker, clients):
    @contextlib.contextmanager
    def start(client, host, name, model):
        with model.serving() as port:
            if client != "acp":
                agent = HookedAgent.start(room, host, name, "--model-port", str(port), kind=client, role=ROLE)
                yield Member(name, host, model, agent.end)
                return
            (folder := room.folder / name).mkdir()
            host.ok(
                "acp", "--name", name, "--role", ROLE, "--", sys.executable, "-m", acp.__name__, str(port), cwd=folder
            )
            try:
                yield Member(
                    name, host, model, lambda: os.kill(int((folder / acp.PID_FILE).read_text()), signal.SIGKILL), True
                )
            finally:
                host.cli("detach", name)

    with (
        TmuxRoom() as room,
        Fleet(broker, "desk", "lab", env=room.env) as hosts,
        night.members(hosts, start, clients) as cast,
    ):
        yield hosts, cast


@pytest.mark.release
def test_with_attempts_every_task_gets_its_answer(broker):
    with scripted(broker, Cast(limited="claude", logged_out="codex", killed="acp", delegator="claude")) as fleet:
        night.run_night(*fleet, attempts=3, reset_s=RESET_S)


def test_without_attempts_no_task_runs_twice_and_a_rerun_completes_the_batch(broker):
    with scripted(broker, Cast(limited="codex", logged_out="acp", killed="claude", delegator="claude")) as fleet:
        night.run_night(*fleet, attempts=1, reset_s=RESET_S)


@pytest.mark.release
def test_a_batch_waits_while_every_member_is_at_its_limit(broker):
    with scripted(broker, EVERY_CLIENT) as fleet:
        night.run_with_every_member_at_its_limit(*fleet, reset_s=RESET_S)


@pytest.mark.release
@pytest.mark.parametrize("attempts", ["1", "3"])
def test_a_batch_of_tasks_that_all_fail_ends(broker, attempts):
    with scripted(broker, EVERY_CLIENT) as (hosts, cast):
        for member in cast:
            member.model.fail(OVERFLOW)
        with Batch(hosts, "--attempts", attempts) as batch:
            assert batch.failures() == dict.fromkeys(TASKS, "error")


@pytest.mark.release
@pytest.mark.parametrize(("withdrawn", "done"), [([], [1, 2]), (["00000001"], [2])])
def test_the_model_takes_up_a_failed_task_unless_it_is_withdrawn(withdrawn, done):
    def task(number, **fields):
        fields |= {"sender": "human@desk", "is_person": True, "verified": False, "kind": "SEND", "intent": "directive"}
        facts = FrameInfo(**fields, age_ms=0, short_id=f"{number:08}", nonce="abc", wants_reply=True)
        return frame(facts, task_text(number)).framed

    model = Model()
    model.respond(f"{task(1)}\n{task(2, withdrawn=withdrawn)}")
    assert [one.number for one in model.finished] == done
