"""The result of a turn for one task, and the tasks that a limit or an unreported turn affects."""

import msgspec
import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.core.model.outage import Outage
from fleettrio.core.model.requests import FailureReported
from fleettrio.core.model.work_kinds import COMMAND
from fleettrio.core.tasks import open_tasks
from fleettrio.core.tasks.completion import Answer, Facts, Fail, Wait, decide
from fleettrio.core.tasks.tracker import GRACE_S
from fleettrio.core.tasks.waiting import RESUME_S
from tests.support.core.builders import pair
from tests.support.core.models import Model
from tests.unit.core.tasks.scene import Scene

LIMIT = Outage("usage-limit", "limit")


@pytest.mark.parametrize(
    ("end", "facts", "result"),
    [
        ({}, {}, Answer(b"42")),
        ({}, {"has_work": True}, Wait(b"42")),
        ({}, {"has_work": True, "is_auto": False}, Wait()),
        ({}, {"has_work": True, "is_typed": True}, Fail("typed")),
        ({}, {"is_auto": False}, Fail("done")),
        ({}, {"may_read": False}, Fail("joined")),
        ({"final_output": None}, {}, Fail("done")),
        ({"how": "interrupt"}, {"has_work": True}, Fail("interrupt")),
        ({"has_gap": True}, {"may_peek": True}, Fail("unverified")),
        ({"is_unrecorded": True}, {"has_work": True}, Fail("unverified")),
        ({"is_unrecorded": True}, {"may_peek": True}, Answer(b"42")),
        ({"outage": LIMIT}, {"stalls": True}, Wait(outage="usage-limit")),
        ({"outage": LIMIT}, {"stalls": True, "is_typed": True}, Fail("usage-limit", "limit")),
        ({"outage": LIMIT, "has_gap": True}, {"stalls": True, "may_peek": True}, Fail("usage-limit", "limit")),
        ({"outage": LIMIT, "is_unrecorded": True}, {"stalls": True}, Fail("usage-limit", "limit")),
        ({"outage": LIMIT, "is_unrecorded": True}, {"stalls": True, "may_peek": True}, Wait(outage="usage-limit")),
        ({"outage": LIMIT, "has_gap": True}, {"stalls": True, "is_auto": False}, Wait(outage="usage-limit")),
        ({"problem": "cut"}, {"may_read": False}, Fail("error", "cut")),
        ({"missed_start": True}, {"may_peek": True}, Fail("unverified")),
        ({"problem": "cut", "has_gap": True}, {}, Fail("error", "cut")),
    ],
)
def test_result_of_a_turn(end, facts, result):
    assert decide(msgspec.structs.replace(ev.TurnEnded("gid", b"42", "done"), **end), Facts(**facts)) == result


def test_the_oldest_task_ends_when_too_many_are_open(monkeypatch):
    monkeypatch.setattr(open_tasks, "MAX_OPEN_TASKS", 2)
    scene = Scene()
    for work in "ab":
        scene.worker.start(work)
        scene.worker.end(b"Started.")
        assert not scene.sent.answer
        scene.give()
    assert (scene.sent.answer, scene.sent.detail) == ("ended", END_DETAILS["overflow"])


@pytest.mark.parametrize("kind", ["request", "subagent"])
def test_work_of_an_unreported_turn_keeps_a_task_open_but_does_not_answer_it(kind):
    scene = Scene()
    worker = scene.worker
    helper = Model(scene.world, scene.beta, "helper")
    worker.start("a")
    worker.end(b"Started.")
    worker.turn = "unreported"
    worker.run(ev.TurnSeen(worker.gid, worker.turn))
    worker.send("helper") if kind == "request" else worker.start("b")
    worker.end(b"Started more.")
    worker.run(ev.WorkEnded(worker.gid, "a"))
    scene.restart()
    worker.wait(2 * RESUME_S)
    assert worker.queued() == []
    if kind == "request":
        helper.take()
        helper.end(b"result")
        worker.take()
    else:
        worker.notified("b")
    worker.end(b"Perhaps private.")
    worker.wait(RESUME_S)
    worker.take()
    worker.end(b"42")
    assert scene.answer == b"42"
    assert b"private" not in scene.replies[0][1]


def test_a_command_that_follows_a_finished_tasks_late_reply_does_not_hold_a_waiting_task():
    scene = Scene()
    worker, helper = scene.worker, Model(scene.world, scene.beta, "helper")
    worker.send("helper")
    worker.end(None, "error")
    scene.task = scene.give()
    worker.start("a")
    worker.end(b"Started.")
    helper.take()
    helper.end(b"late")
    worker.take()
    worker.start("server", COMMAND)
    worker.end(b"For the first task.")
    worker.notified("a")
    worker.end(b"42")
    assert scene.answer == b"42"


def test_without_hooks_a_task_whose_turn_was_missed_stays_open_until_the_next_turn_ends():
    world, alpha, beta = pair()
    gid, task = beta.gid("worker"), alpha.send("worker@beta")
    world.settle()
    beta.inject(task, "worker")
    beta.run(ev.AgentSeen(gid, "idle", True))
    beta.wait(2 * GRACE_S)
    world.settle()
    assert (alpha.sent_state(task), alpha.sent(task).answer) == ("injected", "")
    beta.run(ev.AgentSeen(gid, "working", True), ev.AgentSeen(gid, "idle", True))
    beta.wait(GRACE_S)
    world.settle()
    assert (alpha.sent(task).answer, alpha.sent(task).detail) == ("ended", END_DETAILS["done"])


def test_a_task_that_has_joined_does_not_own_the_turn_after_a_restart():
    scene = Scene()
    worker = scene.worker
    joiner = scene.beta.send("worker", when="now")
    worker.run(ev.AgentReserved(worker.gid, joiner, is_busy=True), ev.Injected(worker.gid, joiner, "submitted", "tmux"))
    worker.run(ev.HookDeliveryObserved(worker.gid, (joiner,), worker.turn))
    row = scene.beta.ledger[joiner, worker.gid]
    scene.beta.ledger[row.key] = msgspec.structs.replace(row, at=row.at - 5_000)  # the clock was set back
    scene.restart()
    worker.end(b"42")
    assert scene.answer.endswith(b"42")


@pytest.mark.parametrize("host", ["alpha", "beta"])
def test_a_failure_of_an_unconfirmed_task_that_has_lapsed_keeps_its_reason(host):
    scene = Scene()
    worker, sender = scene.worker, getattr(scene, host)
    worker.end(b"42")
    task = sender.send("worker@beta")
    scene.world.settle()
    worker.run(ev.AgentReserved(worker.gid, task), ev.Injected(worker.gid, task, "unconfirmed", "tmux"))
    worker.wait(2 * GRACE_S)
    assert (sender.sent(task).state, sender.sent(task).answer) == ("unconfirmed", "ended")
    worker.run(FailureReported(scene.beta.call(), scene.beta.ledger[task, worker.gid], "impossible"))
    assert sender.sent(task).reason == "worker-failed"
