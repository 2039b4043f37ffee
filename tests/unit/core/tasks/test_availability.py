"""An agent whose model cannot be used gets no work, and its failed tasks are withdrawn."""

import pytest

from fleettrio.core.inbound.gate import Hold
from fleettrio.core.model import events as ev
from fleettrio.core.model.endings import ERROR, INTERRUPTED, SESSION_ENDED
from fleettrio.core.model.notices import PROBE, WAKE_UP
from fleettrio.core.model.outage import CREDIT, LOGIN, OVERLOADED, USAGE_LIMIT, Outage
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.requests import PauseRequested
from fleettrio.core.tasks import availability
from fleettrio.core.tasks.availability import FIRST_WAIT_S, MAX_TRIES, MAX_WAIT_S, RESET_MARGIN_S
from fleettrio.core.tasks.waiting import RESUME_S
from tests.support.core.models import Model
from tests.unit.core.tasks.scene import Scene


@pytest.fixture(params=[True, False], ids=["hooks", "stream"])
def scene(request):
    return Scene(has_hooks=request.param)


def deliverable(scene):
    gate, now = scene.beta.gateway.components.inbox.gate, scene.beta.clock.now
    return [row for row in scene.worker.queued() if not isinstance(gate.check(row, now), Hold)]


def take_notice(scene):
    (row,) = deliverable(scene)
    assert scene.worker.take(row) == row
    return row.subject


def announced(scene):
    scene.worker.wait(2)
    return scene.alpha.gateway.roster.remote_entities[scene.worker.gid]


def pause(scene, *, on):
    beta = scene.beta
    target = {"sender": beta.gateway.settings.me.human, "host": beta.name, "target": scene.worker.gid}
    scene.worker.run(
        PauseRequested(call=beta.call(), **target, on=on, msg_id=beta.new_id(), trace_id=scene.sent.trace_id)
    )


@pytest.mark.parametrize("restarts", [False, True])
def test_a_task_continues_at_the_reset_before_any_other(scene, restarts):
    scene.worker.fail(USAGE_LIMIT, 100)
    later = scene.alpha.send("worker@beta")
    if restarts:
        scene.restart()
    seen = announced(scene)
    assert (seen.status, seen.unavailable) == ("blocked", scene.worker.entity.unavailable)
    assert outcome_of(scene.sent) is Outcome.DELIVERED
    assert USAGE_LIMIT in scene.sent.waits_for
    scene.worker.wait(90)
    assert deliverable(scene) == []
    scene.worker.wait(10 + RESET_MARGIN_S)
    assert take_notice(scene) == WAKE_UP
    scene.worker.end(b"done")
    assert scene.answer == b"done"
    assert [row.msg_id for row in deliverable(scene)] == [later]
    assert announced(scene).unavailable is None
    assert not scene.worker.entity.has_outage
    assert scene.worker.entity.withdrawn == ()


def test_a_client_that_continues_by_itself_gets_no_prompt(scene):
    scene.worker.fail(USAGE_LIMIT, 10, resumes=True)
    scene.worker.wait(70)
    assert scene.worker.queued() == []
    scene.worker.resumed()
    assert scene.worker.entity.unavailable is None
    scene.worker.end(b"done")
    assert scene.answer == b"done"


def test_a_client_without_a_task_to_continue_is_available_at_the_reset(scene):
    scene.worker.end(b"done")
    scene.worker.run(ev.TurnSeen(scene.worker.gid, "typed"))
    scene.worker.turn = "typed"
    scene.worker.fail(USAGE_LIMIT, 10, resumes=True)
    later = scene.alpha.send("worker@beta")
    scene.worker.wait(9)
    assert deliverable(scene) == []
    scene.worker.wait(1 + RESET_MARGIN_S)
    assert [row.msg_id for row in deliverable(scene)] == [later]


def test_a_client_that_fails_to_continue_is_prompted(scene):
    scene.worker.fail(USAGE_LIMIT, 10, resumes=True)
    scene.worker.wait(10 + availability.RESUME_S)
    assert take_notice(scene) == WAKE_UP


@pytest.mark.parametrize("restarts", [False, True])
def test_a_client_that_continues_the_operators_prompt_does_not_answer_the_task(restarts):
    scene = Scene()
    worker = scene.worker
    worker.fail(USAGE_LIMIT, 10, resumes=True)
    worker.turn = "typed"
    worker.run(ev.TurnSeen(worker.gid, worker.turn), ev.PromptTyped(worker.gid, worker.turn))
    worker.fail(USAGE_LIMIT, 10, resumes=True)
    if restarts:
        scene.restart()
    worker.resumed()
    worker.end(b"private")
    assert scene.answer is None
    worker.wait(1)
    assert take_notice(scene) == WAKE_UP
    worker.end(b"done")
    assert scene.answer == b"done"


def test_a_client_that_continues_by_itself_answers_only_the_task_that_was_stopped_last(scene):
    worker = scene.worker
    worker.start("a")
    worker.end(b"Started.")
    earlier = scene.give()
    worker.fail(USAGE_LIMIT, 10, resumes=True)
    worker.notified("a")
    worker.fail(USAGE_LIMIT, 10, resumes=True)
    worker.resumed()
    worker.end(b"done")
    assert scene.answer == b"done"
    assert outcome_of(scene.alpha.sent(earlier)) is Outcome.DELIVERED


def test_a_client_that_continues_work_without_a_task_answers_none(scene):
    worker = scene.worker
    worker.fail(USAGE_LIMIT, 10, resumes=True)
    worker.notified("nobody's")
    worker.fail(USAGE_LIMIT, 10, resumes=True)
    worker.resumed()
    worker.end(b"other")
    assert outcome_of(scene.sent) is Outcome.DELIVERED


def test_a_prompt_to_continue_that_is_unconfirmed_is_repeated_ever_later(scene):
    worker = scene.worker
    worker.fail(USAGE_LIMIT, 10)
    worker.wait(10 + RESET_MARGIN_S)
    for factor in (1, 3, 7):
        (row,) = worker.queued()
        worker.run(ev.AgentReserved(worker.gid, row.msg_id))
        worker.run(ev.Injected(worker.gid, row.msg_id, "unconfirmed", "tmux"))
        worker.wait(factor * RESUME_S - 1)
        assert worker.queued() == []
        worker.wait(1)
    assert take_notice(scene) == WAKE_UP
    worker.end(b"done")
    assert scene.answer == b"done"


def test_an_outage_without_a_reset_time_ends_the_task_after_five_tries():
    scene = Scene()
    for tries in range(MAX_TRIES):
        scene.worker.fail(OVERLOADED)
        assert outcome_of(scene.sent) is Outcome.DELIVERED
        assert deliverable(scene) == []
        scene.world.clock.advance(min(FIRST_WAIT_S * 4**tries, MAX_WAIT_S) - 1)
        scene.worker.wait(1)
        assert take_notice(scene) == WAKE_UP
    scene.worker.fail(OVERLOADED)
    assert (outcome_of(scene.sent), scene.sent.reason) == (Outcome.ENDED, OVERLOADED)
    assert scene.worker.entity.unavailable


@pytest.mark.parametrize("reason", [LOGIN, CREDIT])
def test_a_lasting_outage_ends_the_task_and_only_probes_are_delivered(scene, reason):
    scene.worker.fail(reason)
    assert (outcome_of(scene.sent), scene.sent.reason) == (Outcome.ENDED, reason)
    assert f"the provider says {reason}" in scene.sent.detail
    later = scene.alpha.send("worker@beta")
    scene.worker.wait(FIRST_WAIT_S)
    assert take_notice(scene) == PROBE
    scene.worker.fail(reason)
    scene.worker.wait(3 * FIRST_WAIT_S)
    assert deliverable(scene) == []
    scene.worker.wait(FIRST_WAIT_S)
    assert take_notice(scene) == PROBE
    assert announced(scene).status == "blocked"
    scene.worker.end(b"OK")
    assert scene.answer is None
    assert [row.msg_id for row in deliverable(scene)] == [later]


def test_a_pause_holds_the_probe_and_resume_makes_the_agent_available(scene):
    scene.worker.fail(LOGIN)
    pause(scene, on=True)
    scene.worker.wait(8 * FIRST_WAIT_S)
    assert (len(scene.worker.queued()), deliverable(scene)) == (1, [])
    pause(scene, on=False)
    assert announced(scene).status == "idle"
    assert not scene.worker.entity.has_outage


def test_a_client_that_retries_within_its_turn_keeps_the_task(scene):
    worker, wall = scene.worker, scene.beta.clock.now.wall
    worker.run(ev.OutageSeen(worker.gid, Outage(OVERLOADED, until=wall + 2_000)))
    assert worker.entity.unavailable is None
    worker.run(ev.OutageSeen(worker.gid, Outage(USAGE_LIMIT, until=wall + 60_000)))
    assert announced(scene).status == "blocked"
    worker.wait(61)
    assert (announced(scene).status, worker.queued()) == ("working", [])
    worker.end(b"done")
    assert scene.answer == b"done"


@pytest.mark.parametrize("waits_first", [False, True])
def test_a_reply_to_an_unavailable_agent_answers_its_request_and_a_waiting_call(scene, waits_first):
    helper = Model(scene.world, scene.beta, "helper")
    request = scene.worker.send("helper")
    helper.take()
    scene.worker.fail(USAGE_LIMIT, 100)
    call = scene.beta.await_answer(request, "worker") if waits_first else None
    helper.end(b"42")
    assert outcome_of(scene.beta.sent(request)) is Outcome.ANSWERED
    assert deliverable(scene) == []
    assert scene.beta.results[call or scene.beta.await_answer(request, "worker")].answers


def test_a_task_that_stalls_before_its_write_is_reported_survives_a_crash():
    scene = Scene()
    worker = scene.worker
    worker.end(b"first")
    scene.task, worker.turn = scene.alpha.send("worker@beta"), "next"
    scene.world.settle()
    worker.run(ev.AgentReserved(worker.gid, scene.task))
    worker.run(ev.TurnSeen(worker.gid, worker.turn), ev.HookDeliveryObserved(worker.gid, (scene.task,), worker.turn))
    worker.fail(USAGE_LIMIT, 10)
    scene.restart()
    worker.wait(10 + RESET_MARGIN_S)
    assert take_notice(scene) == WAKE_UP
    worker.end(b"done")
    assert scene.answer == b"done"


def test_a_script_is_never_unavailable():
    scene = Scene(has_hooks=False, harness="")
    scene.worker.fail(USAGE_LIMIT, 100)
    assert (outcome_of(scene.sent), scene.sent.reason) == (Outcome.ENDED, USAGE_LIMIT)
    assert (scene.worker.entity.unavailable, scene.worker.entity.withdrawn) == (None, ())


@pytest.mark.parametrize("reason", [ERROR, INTERRUPTED, SESSION_ENDED, LOGIN])
def test_a_failed_task_is_withdrawn_until_a_delivery_has_said_so(scene, reason):
    worker = scene.worker
    if reason == SESSION_ENDED:
        worker.run(ev.AgentSeen(worker.gid, "away"), ev.AgentSeen(worker.gid, "idle", True))
    elif reason == LOGIN:
        worker.fail(LOGIN)
        pause(scene, on=False)
    else:
        worker.end(None, "error" if reason == ERROR else "interrupt")
    assert scene.sent.reason == reason
    scene.restart()
    later = scene.alpha.send("worker@beta")
    worker.run()
    worker.run(ev.AgentReserved(worker.gid, later), ev.Injected(worker.gid, later, "nothing-written", "tmux"))
    assert worker.entity.withdrawn == (scene.task,)
    worker.wait(1)
    worker.take()
    assert worker.entity.withdrawn == ()


def test_a_task_whose_turn_the_operator_took_over_is_not_withdrawn():
    scene = Scene()
    scene.worker.run(ev.PromptTyped(scene.worker.gid, scene.worker.turn))
    scene.worker.end(b"private")
    assert (outcome_of(scene.sent), scene.sent.reason) == (Outcome.ENDED, "")
    assert scene.worker.entity.withdrawn == ()


def test_an_agent_that_returns_gets_its_probe_while_it_is_still_starting():
    scene = Scene(has_hooks=True)
    scene.worker.fail(LOGIN)
    scene.worker.run(*(ev.AgentSeen(scene.worker.gid, status, True) for status in ("away", "working")))
    scene.worker.wait(1)
    assert [row.subject for row in deliverable(scene)] == [PROBE]


def test_a_task_outlasts_an_outage_in_a_turn_whose_start_was_missed_and_gets_its_own_turn():
    scene = Scene()
    worker = scene.worker
    worker.run(ev.TurnEnded(worker.gid, None, "error", turn=worker.turn, outage=Outage(OVERLOADED), missed_start=True))
    worker.turn = "resumed"
    worker.run(ev.TurnSeen(worker.gid, worker.turn), ev.TurnResumed(worker.gid, worker.turn))
    worker.end(b"other work")
    assert (outcome_of(scene.sent), scene.answer) == (Outcome.DELIVERED, None)
    worker.wait(RESUME_S)
    take_notice(scene)
    worker.end(b"42")
    assert scene.answer == b"42"


def test_work_holds_a_task_whose_outage_a_stream_reported_again_after_a_restart():
    scene = Scene(has_hooks=False)
    worker = scene.worker
    worker.fail(USAGE_LIMIT, 100)
    scene.restart()
    worker.fail(USAGE_LIMIT, 100)
    worker.run(ev.TurnResumed(worker.gid, ""))
    worker.start("a")
    assert [*scene.beta.gateway.tasks.get(worker.gid, scene.task).pending.work] == ["a"]
