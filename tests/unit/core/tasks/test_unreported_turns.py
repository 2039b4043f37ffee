"""A task ends, for the true reason, if its host has missed the start or the end of its turn."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.core.model.work_kinds import SUBAGENT
from fleettrio.core.tasks.tracker import GRACE_S
from fleettrio.core.tasks.waiting import RESUME_S
from tests.support.core.builders import pair
from tests.support.core.models import Model
from tests.unit.core.tasks.scene import Scene


def write(worker):
    """Write the next message, of which no hook reports."""
    worker.world.settle()
    msg_id = worker.queued()[0].msg_id
    worker.host.ready(msg_id, worker.name)
    worker.run(ev.AgentSeen(worker.gid, "working", True), ev.Injected(worker.gid, msg_id, "submitted", "tmux"))


def test_a_task_whose_prompt_was_not_reported_takes_no_later_turn_from_a_waiting_task():
    world, alpha, beta = pair()
    worker, waiting = Model(world, beta, "worker"), alpha.send("worker@beta")
    worker.take()
    worker.start("a")
    worker.end(b"Started.")
    unreported = alpha.send("worker@beta")
    write(worker)
    worker.run(ev.AgentSeen(worker.gid, "idle", True), ev.WorkEnded(worker.gid, "a"))
    worker.wait(RESUME_S)
    worker.take()
    worker.end(b"42")
    assert (alpha.sent(waiting).answer, worker.queued()) == ("auto", [])
    worker.wait(GRACE_S)
    assert alpha.sent(unreported).detail == END_DETAILS["unproven"]


def test_a_task_whose_prompt_was_not_reported_also_ends_after_a_restart():
    world, alpha, beta = pair()
    worker, task = Model(world, beta, "worker"), alpha.send("worker@beta")
    write(worker)
    worker.run(ev.AgentSeen(worker.gid, "idle", True))
    beta.start()
    beta.open()
    worker.run(ev.AgentSeen(worker.gid, "idle", True))
    worker.wait(GRACE_S)
    assert alpha.sent(task).detail == END_DETAILS["unproven"]


def test_a_task_that_is_confirmed_only_after_a_restart_ends_if_its_agent_stays_idle():
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker")
    task = alpha.send("worker@beta")
    world.settle()
    worker.run(ev.AgentReserved(worker.gid, task))
    beta.start()
    beta.open()
    worker.run(ev.HookDeliveryObserved(worker.gid, (task,)), ev.AgentSeen(worker.gid, "idle", True))
    worker.wait(GRACE_S)
    assert (alpha.sent(task).state, alpha.sent(task).detail) == ("injected", END_DETAILS["unproven"])


@pytest.mark.parametrize("is_gone", [False, True])
def test_the_end_of_an_unconfirmed_task_is_no_proof_of_its_delivery_after_a_restart(is_gone):
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker")
    task = alpha.send("worker@beta")
    world.settle()
    worker.run(ev.AgentSeen(worker.gid, "idle", True), ev.AgentReserved(worker.gid, task))
    beta.store_broken = True
    beta.run(ev.Injected(worker.gid, task, "unconfirmed", "tmux"))
    beta.store_broken = False
    if is_gone:
        worker.run(ev.AgentSeen(worker.gid, "away", True))
    worker.wait(GRACE_S)
    beta.start()
    beta.open()
    world.settle()
    assert alpha.sent(task).state == "unconfirmed"


def test_an_overtaken_task_that_is_confirmed_late_ends_with_the_next_turn():
    world, alpha, beta = pair()
    worker, task = Model(world, beta, "worker", has_hooks=False, transport="tmux"), alpha.send("worker@beta")
    world.settle()
    worker.run(ev.AgentReserved(worker.gid, task), ev.Injected(worker.gid, task, "unconfirmed", "tmux"))
    worker.wait(1)
    alpha.send("worker@beta", wants_reply=False)
    write(worker)
    worker.run(ev.AgentSeen(worker.gid, "idle", True), ev.HookDeliveryObserved(worker.gid, (task,)))
    worker.run(ev.AgentSeen(worker.gid, "working", True), ev.AgentSeen(worker.gid, "idle", True))
    worker.wait(GRACE_S)
    assert alpha.sent(task).detail == END_DETAILS["done"]


def test_the_next_message_to_a_model_without_hooks_ends_the_turn_that_no_poll_saw_end():
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker", has_hooks=False, transport="tmux")
    first, second = alpha.send("worker@beta"), alpha.send("worker@beta")
    write(worker)
    worker.wait(1)
    write(worker)
    assert (alpha.sent(first).detail, alpha.sent(second).answer) == (END_DETAILS["done"], "")


def test_a_request_after_a_now_task_visibly_holds_the_earlier_task_of_a_model_without_hooks():
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker", has_hooks=False, transport="tmux")
    helper = Model(world, beta, "helper")
    first = alpha.send("worker@beta")
    write(worker)
    second = alpha.send("worker@beta", when="now")
    write(worker)  # a screen does not show whether this joins the running turn
    request = worker.send("helper")
    helper.take()
    worker.run(ev.AgentSeen(worker.gid, "idle", True))
    worker.wait(2 * GRACE_S)
    for task in (first, second):
        assert [*beta.gateway.tasks.get(worker.gid, task).pending.requests] == [request]
        assert (alpha.sent(task).answer, bool(alpha.sent(task).waits_for)) == ("", True)
    helper.end(b"42")
    write(worker)
    worker.run(ev.AgentSeen(worker.gid, "idle", True))
    worker.wait(GRACE_S)
    assert [alpha.sent(task).detail for task in (first, second)] == [END_DETAILS["done"]] * 2


@pytest.mark.parametrize("how", ["typed", "joined"])
def test_a_restart_keeps_the_reason_why_a_turn_cannot_answer(how):
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker")
    if how == "joined":
        beta.send("worker@beta")
        worker.take()
        task = alpha.send("worker@beta", when="now")
        write(worker)
        worker.run(ev.HookDeliveryObserved(worker.gid, (task,), worker.turn))
    else:
        task = alpha.send("worker@beta")
        worker.take()
        worker.run(ev.PromptTyped(worker.gid, worker.turn))
    beta.start()
    beta.open()
    worker.run(ev.TurnSeen(worker.gid, worker.turn))
    worker.end(b"private")
    worker.wait(GRACE_S)
    assert (alpha.sent(task).answered_by, alpha.sent(task).detail) == (None, END_DETAILS[how])


@pytest.mark.parametrize("is_own_turn", [False, True])
@pytest.mark.parametrize("joins_first", [False, True])
def test_after_a_restart_a_joining_task_waits_for_the_work_of_its_turn_alone(is_own_turn, joins_first):
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker")
    alpha.send("worker@beta")
    worker.take()
    worker.start("a")
    if not is_own_turn:
        worker.start("b")
        worker.end(b"Started.")
        worker.notified("b")
    joined = alpha.send("worker@beta", when="now")
    for joins in (joins_first, not joins_first):
        if joins:
            write(worker)
            worker.run(ev.HookDeliveryObserved(worker.gid, (joined,), worker.turn))
        else:
            beta.start()
            beta.open()
            worker.run(ev.TurnSeen(worker.gid, worker.turn))
    worker.start("a")  # the end of a turn lists the running work
    worker.end(b"Started.")
    assert alpha.sent(joined).answer == ("" if is_own_turn else "auto")


def test_after_a_restart_a_joining_task_waits_for_the_work_of_a_turn_that_no_host_leads():
    world, _, beta = pair()
    worker, tasks = Model(world, beta, "worker"), []
    worker.run(ev.AgentSeen(worker.gid, "working", True), ev.TurnSeen(worker.gid, "own"))
    for is_first in (True, False):
        tasks.append(beta.send("worker", when="now"))
        worker.run(ev.AgentReserved(worker.gid, tasks[-1], is_busy=True))
        worker.run(ev.Injected(worker.gid, tasks[-1], "submitted", "tmux"))
        worker.run(ev.HookDeliveryObserved(worker.gid, (tasks[-1],), "own"))
        if is_first:
            worker.run(ev.WorkStarted(worker.gid, "a", "command", "own"))
    beta.start()
    beta.open()
    worker.run(ev.TurnSeen(worker.gid, "own"), ev.WorkStarted(worker.gid, "a", "command", "own"))
    assert [[*beta.gateway.tasks.get(worker.gid, task).pending.work] for task in tasks] == [["a"], ["a"]]


@pytest.mark.parametrize("restarts_in_turn", [False, True])
def test_after_a_restart_the_work_of_a_later_turn_holds_no_other_task(restarts_in_turn):
    world, alpha, beta = pair()
    worker, tasks = Model(world, beta, "worker"), {}
    for when in ("now", "idle"):
        tasks[when] = alpha.send("worker@beta", when=when)
        worker.take()
        worker.start(when)
        worker.end(b"Started.")
    worker.run(ev.WorkEnded(worker.gid, "now"))
    worker.wait(RESUME_S)
    if restarts_in_turn:
        worker.take()
    beta.start()
    beta.open()
    if not restarts_in_turn:
        worker.take()
    worker.start("server")
    assert [[*beta.gateway.tasks.get(worker.gid, one).pending.work] for one in tasks.values()] == [["server"], ["idle"]]


@pytest.mark.parametrize("is_over", [False, True])
def test_a_typed_turn_whose_end_was_missed_does_not_own_a_later_request(is_over):
    world, alpha, beta = pair()
    worker, task = Model(world, beta, "worker"), alpha.send("worker@beta")
    Model(world, beta, "helper")
    worker.take()
    worker.start("a")
    worker.end(b"Started.")
    worker.run(ev.TurnSeen(worker.gid, "typed"), ev.PromptTyped(worker.gid, "typed"))
    if is_over:
        worker.run(ev.AgentSeen(worker.gid, "idle", True))
    request = beta.send("helper", sender="worker")
    assert beta.gateway.tasks.get(worker.gid, task).pending.waits_for(request) == is_over


@pytest.mark.parametrize("restarts", [1, 2])
@pytest.mark.parametrize("is_observed", [False, True])
def test_work_holds_the_task_whose_notice_was_written_during_a_crash(restarts, is_observed):
    world, alpha, beta = pair()
    worker, task = Model(world, beta, "worker", has_hooks=False), alpha.send("worker@beta")
    worker.take()
    worker.start("a")
    worker.end(b"Started.")
    worker.run(ev.WorkEnded(worker.gid, "a"))
    worker.wait(RESUME_S)
    notice = worker.queued()[0].msg_id
    worker.run(ev.AgentReserved(worker.gid, notice))
    for _ in range(restarts):
        beta.start()
        beta.open()
    if is_observed:
        worker.run(ev.HookDeliveryObserved(worker.gid, (notice,)))
    worker.start("b")
    assert [*beta.gateway.tasks.get(worker.gid, task).pending.work] == ["b"]


@pytest.mark.parametrize(("ended", "held_by"), [("ownerless", ["a"]), ("unknown", ["a", "b"])])
def test_a_turn_that_the_work_of_no_open_task_has_started_holds_none(ended, held_by):
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker")
    worker.run(ev.WorkStarted(worker.gid, "ownerless", SUBAGENT, "earlier"))
    task = alpha.send("worker@beta")
    worker.take()
    worker.start("a")
    worker.end(b"Started.")
    worker.run(ev.TurnSeen(worker.gid, "woken"), ev.WorkEnded(worker.gid, ended, "woken"))
    worker.run(ev.WorkStarted(worker.gid, "b", SUBAGENT, "woken"))
    assert [*beta.gateway.tasks.get(worker.gid, task).pending.work] == held_by


def test_the_result_of_a_request_does_not_answer_a_task_that_no_turn_has_received():
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker")
    helper = Model(world, beta, "helper")
    task = alpha.send("worker@beta")
    world.settle()
    worker.run(ev.AgentReserved(worker.gid, task))
    beta.send("helper", sender="worker")  # from a background command, while the task is being pasted
    worker.run(ev.Injected(worker.gid, task, "unconfirmed", "tmux"), ev.AgentSeen(worker.gid, "idle", True))
    worker.wait(GRACE_S)
    helper.take()
    helper.end(b"42")
    worker.take()
    worker.end(b"Something else.")
    assert (alpha.sent(task).state, alpha.sent(task).answer) == ("unconfirmed", "ended")


@pytest.mark.parametrize("is_notice_queued", [False, True])
def test_no_turn_answers_before_the_model_is_told_of_a_result_that_it_may_have_missed(is_notice_queued):
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker")
    helper = Model(world, beta, "helper")
    task = alpha.send("worker@beta")
    worker.take()
    worker.start("a")
    beta.send("helper", sender="worker")
    worker.end(b"Started.")
    helper.take()
    helper.end(b"42")
    result = worker.queued()[0].msg_id
    worker.run(ev.AgentReserved(worker.gid, result), ev.Injected(worker.gid, result, "unconfirmed", "tmux"))
    if is_notice_queued:
        worker.run(ev.WorkEnded(worker.gid, "a"))
        worker.wait(RESUME_S)
        assert worker.queued()
    worker.turn = "woken"
    worker.run(ev.TurnSeen(worker.gid, "woken"), ev.WorkEnded(worker.gid, "a", "woken"))
    worker.end(b"Still waiting for the helper.")
    assert alpha.sent(task).answer == ""
    worker.wait(RESUME_S)
    worker.take()
    worker.end(b"It says 42.")
    assert alpha.sent(task).answer == "auto"


def test_a_task_does_not_read_the_turn_of_another_hosts_note_whose_hook_was_missed():
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker")
    worker.run(ev.TurnSeen(worker.gid, "earlier"), ev.AgentSeen(worker.gid, "idle", True))
    beta.send("worker@beta", wants_reply=False)
    write(worker)
    task = alpha.send("worker@beta", when="now")
    write(worker)
    worker.turn = "shared"
    worker.run(ev.TurnSeen(worker.gid, "shared"), ev.HookDeliveryObserved(worker.gid, (task,), "shared"))
    worker.end(b"private")
    assert (alpha.sent(task).answered_by, alpha.sent(task).detail) == (None, END_DETAILS["joined"])


@pytest.mark.parametrize("wants_reply", [False, True])
def test_a_turn_that_ends_before_its_write_has_a_result_does_not_own_the_next(wants_reply):
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker")
    note = beta.send("worker@beta", wants_reply=wants_reply)
    worker.turn = "quick"
    worker.run(ev.AgentReserved(worker.gid, note))
    worker.run(ev.TurnSeen(worker.gid, "quick"), ev.HookDeliveryObserved(worker.gid, (note,), "quick"))
    world.clock.advance(1)
    worker.end(None)
    worker.run(ev.Injected(worker.gid, note, "submitted", "tmux"))
    task = alpha.send("worker@beta", when="now")
    write(worker)
    worker.turn = "own"
    worker.run(ev.TurnSeen(worker.gid, "own"), ev.HookDeliveryObserved(worker.gid, (task,), "own"))
    worker.end(b"42")
    assert alpha.sent(task).answer == "auto"


def test_a_program_that_was_seen_to_finish_ends_its_task_although_the_next_follows_at_once():
    world, alpha, beta = pair()
    gid = beta.gid("worker")
    assert not beta.gateway.roster.entities[gid].is_model
    tasks = [alpha.send("worker@beta") for _ in range(2)]
    for task in tasks:
        world.settle()
        world.clock.advance(1)
        beta.run(ev.AgentSeen(gid, "idle", True))
        beta.run(ev.AgentReserved(gid, task))
        beta.run(ev.AgentSeen(gid, "working", True), ev.Injected(gid, task, "submitted", "tmux"))
    world.settle()
    assert [alpha.sent(task).answer for task in tasks] == ["ended", ""]


def test_a_turn_that_began_with_a_now_task_releases_only_its_own_requests():
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker")
    Model(world, beta, "helper")
    task = alpha.send("worker@beta")
    worker.take()
    worker.start("a")
    worker.end(b"Started.")
    earlier = beta.send("helper", sender="worker")  # in a turn without hooks
    alpha.send("worker@beta", when="now")
    worker.take()
    later = beta.send("helper", sender="worker")
    requests = beta.gateway.tasks.get(worker.gid, task).pending.requests
    assert [*requests] == [earlier, later]
    worker.run(ev.TurnEnded(worker.gid, b"Asked.", "done", (), worker.turn, is_for_new_task=True))
    assert [*requests] == [earlier]


@pytest.mark.parametrize("has_hooks", [False, True])
def test_a_notice_that_the_clients_own_turn_has_postponed_still_continues_its_task(has_hooks):
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker", has_hooks=has_hooks)
    task = alpha.send("worker@beta")
    worker.take()
    worker.start("a")
    worker.end(b"Started.")
    worker.run(ev.WorkEnded(worker.gid, "a"))
    worker.wait(RESUME_S)
    notice = worker.queued()[0].msg_id
    worker.run(ev.AgentReserved(worker.gid, notice), ev.AgentSeen(worker.gid, "working", True))
    worker.turn = "woken" * has_hooks
    worker.run(*[ev.TurnSeen(worker.gid, worker.turn)] * has_hooks, ev.WorkEnded(worker.gid, "a", worker.turn))
    worker.run(ev.Injected(worker.gid, notice, "nothing-written", "tmux"))
    worker.start("b")
    worker.end(b"Started another.")
    worker.wait(1)
    assert worker.take().msg_id == notice
    worker.start("c")
    assert [*beta.gateway.tasks.get(worker.gid, task).pending.work] == ["b", "c"]


def test_a_turn_holds_no_other_task_after_the_reply_to_the_task_that_began_it():
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker")
    waiting = alpha.send("worker@beta")
    worker.take()
    worker.start("a")
    worker.end(b"Started.")
    task = alpha.send("worker@beta")
    worker.take()
    beta.reply(task, "worker")
    worker.start("server")
    assert [*beta.gateway.tasks.get(worker.gid, waiting).pending.work] == ["a"]


@pytest.mark.parametrize("when", ["idle", "now"])
def test_a_task_ends_if_the_next_command_is_seen_working_before_its_delivery(when):
    scene = Scene(has_hooks=False, harness="", transport="process")
    scene.worker.run(ev.AgentSeen(scene.worker.gid, "idle", True))
    later = scene.alpha.send("worker@beta", when=when)
    scene.worker.wait(0.1)
    scene.worker.take()
    scene.worker.wait(1)
    assert (scene.sent.answer, scene.alpha.sent(later).answer) == ("ended", "")
