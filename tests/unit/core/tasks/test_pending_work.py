"""A task outlives a turn that ends with pending work, and the turn that follows that work answers it."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model.endings import END_DETAILS, STILL_RUNNING
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.rows import Waits
from fleettrio.core.model.work_kinds import COMMAND
from fleettrio.core.tasks.auto_reply import PROGRESS_HEADER
from fleettrio.core.tasks.states import TRANSITIONS, TaskState, Trigger
from fleettrio.core.tasks.waiting import MAX_REMINDERS, REMIND_S, RESUME_S
from tests.support.core.builders import pair
from tests.support.core.models import Model
from tests.unit.core.tasks.scene import Scene


@pytest.fixture(params=[True, False], ids=["hooks", "stream"])
def scene(request):
    return Scene(has_hooks=request.param)


def test_every_open_state_can_end():
    assert set(TRANSITIONS) == set(TaskState)
    for state in set(TaskState) - {TaskState.ANSWERED, TaskState.ENDED}:
        assert TRANSITIONS[state][Trigger.REPLY] is TaskState.ANSWERED
        assert TRANSITIONS[state][Trigger.ABORT] is TaskState.ENDED


@pytest.mark.parametrize("restarts", [False, True])
def test_the_turn_after_a_subagent_gives_the_answer(scene, restarts):
    scene.worker.start("a")
    scene.worker.end(b"Started.")
    if restarts:
        scene.restart()
    scene.worker.wait(60)
    assert (scene.answer, scene.sent.progress, scene.waits) == (None, "Started.", Waits.WORK)
    assert scene.sent.waits_for
    assert scene.worker.queued() == []
    scene.worker.notified("a")
    if restarts:
        scene.restart()
    scene.worker.end(b"42")
    assert scene.replies == [(scene.task, b"42" + PROGRESS_HEADER + b"Started.")]
    assert (scene.sent.waits_for, scene.waits) == ("", Waits.NOTHING)


def test_the_turn_for_work_that_ended_before_an_earlier_turn_belongs_to_the_task(scene):
    worker = scene.worker
    for work in "abc":
        worker.start(work)
    worker.end(b"Started.")
    worker.run(ev.WorkEnded(worker.gid, "a"))
    worker.notified("b")
    worker.end(b"Waiting.")
    worker.notified("a")
    worker.start("d")
    worker.end(b"Started another.")
    worker.notified("c")
    worker.end(b"Waiting.")
    assert scene.answer is None


def test_a_task_waits_for_all_of_its_work(scene):
    scene.worker.start("a")
    scene.worker.start("b")
    scene.worker.end(b"Started.")
    scene.worker.notified("b")
    scene.worker.end(b"One left.")
    assert (scene.answer, scene.sent.progress) == (None, "Started.\n\nOne left.")
    scene.worker.notified("a")
    scene.worker.end(b"42")
    assert scene.answer == b"42"


def test_a_task_that_joins_a_turn_shares_its_earlier_work_and_what_follows_from_that():
    scene = Scene()
    worker = scene.worker
    worker.start("a")
    first, scene.task = scene.task, scene.alpha.send("worker@beta", when="now")
    scene.world.settle()
    scene.beta.inject(scene.task, "worker")
    worker.run(ev.HookDeliveryObserved(worker.gid, (scene.task,), worker.turn))
    worker.start("a")  # the client lists its work at the end of each turn
    worker.end(b"Started.")
    worker.notified("a")
    worker.start("b")
    scene.beta.reply(first, "worker")
    worker.end(b"Started another.")
    assert scene.answer is None
    worker.notified("b")
    worker.end(b"42")
    assert scene.answer == b"42"


def test_work_that_ends_within_the_turn_holds_nothing(scene):
    scene.worker.start("a")
    scene.worker.run(ev.WorkEnded(scene.worker.gid, "a"))
    scene.worker.end(b"42")
    assert scene.replies == [(scene.task, b"42")]


def test_a_client_that_starts_no_turn_is_woken(scene):
    scene.worker.start("a")
    scene.worker.end(b"Started.")
    scene.worker.run(ev.WorkEnded(scene.worker.gid, "a"))
    scene.worker.wait(RESUME_S)
    assert scene.worker.take().trace_id == scene.sent.trace_id
    scene.worker.end(b"42")
    assert scene.answer == b"42"


def test_the_notice_is_withdrawn_if_the_client_continues_by_itself(scene):
    scene.worker.start("a")
    scene.worker.end(b"Started.")
    scene.worker.run(ev.WorkEnded(scene.worker.gid, "a"))
    scene.worker.wait(RESUME_S)
    assert len(scene.worker.queued()) == 1
    scene.worker.notified("a")
    scene.worker.end(b"42")
    assert (scene.answer, scene.worker.queued()) == (b"42", [])


def test_another_task_has_its_own_turn_even_if_the_work_ends_in_it(scene):
    scene.worker.start("a")
    scene.worker.end(b"Started.")
    other = scene.give()
    scene.worker.start("a")
    scene.worker.run(ev.WorkEnded(scene.worker.gid, "a", scene.worker.turn))
    scene.worker.end(b"for the other")
    assert scene.replies == [(other, b"for the other")]
    scene.worker.wait(RESUME_S)
    scene.worker.take()
    scene.worker.end(b"42")
    assert scene.answer == b"42"


@pytest.mark.parametrize("restarts", [False, True])
def test_a_server_of_an_earlier_task_holds_no_later_one(scene, restarts):
    scene.worker.start("server", COMMAND)
    scene.worker.end(b"Serving.")
    scene.worker.wait(1)
    scene.worker.take()
    scene.beta.reply(scene.task, "worker", b"It is up.")
    scene.worker.end(b"Replied.")
    assert (scene.answer, scene.waits) == (b"It is up.", Waits.NOTHING)
    if restarts:
        scene.restart()
    scene.task = scene.give()
    scene.worker.start("server", COMMAND)
    scene.worker.end(b"42")
    assert scene.answer == b"42"


@pytest.mark.parametrize("restarts", [False, True])
def test_a_command_that_never_ends_is_reported_and_a_later_answer_arrives(scene, restarts):
    scene.worker.start("server", COMMAND)
    scene.worker.end(b"Serving.")
    scene.worker.wait(1)
    for reminder in range(MAX_REMINDERS):
        scene.worker.take()
        scene.worker.end(b"Serving.")
        scene.worker.wait(REMIND_S * 2**reminder - 5)
        assert (scene.worker.queued(), outcome_of(scene.sent)) == ([], Outcome.DELIVERED)
        scene.worker.wait(5)
    scene.worker.take()
    scene.worker.end(b"Serving.")
    assert (outcome_of(scene.sent), scene.sent.reason, scene.sent.progress) == (
        Outcome.ENDED,
        STILL_RUNNING,
        "Serving.",
    )
    assert (scene.answer, scene.waits) == (None, Waits.NOTHING)
    if restarts:
        scene.restart()
    scene.worker.notified("server")
    scene.worker.end(b"42")
    assert (scene.answer, outcome_of(scene.sent)) == (b"42", Outcome.ANSWERED)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("host", ["alpha", "beta"])
def test_the_reply_to_a_request_continues_the_task(scene, host, restarts):
    helper = Model(scene.world, getattr(scene, host), "helper")
    request = scene.worker.send(f"helper@{host}")
    scene.worker.end(b"Waiting.")
    if restarts:
        scene.restart()
    helper.take()
    scene.worker.wait(30)
    assert (scene.answer, scene.waits) == (None, Waits.REQUESTS)
    helper.end(b"6 x 7")
    assert scene.worker.take().re == request
    if restarts:
        scene.restart()
    scene.worker.end(b"42")
    assert scene.answer == b"42"


def test_a_reply_that_is_still_unread_keeps_the_task_open(scene):
    helper = Model(scene.world, scene.alpha, "helper")
    scene.worker.send("helper@alpha")
    helper.take()
    helper.end(b"6 x 7")
    scene.worker.end(b"Waiting.")
    assert scene.answer is None
    scene.worker.take()
    scene.worker.end(b"42")
    assert scene.answer == b"42"


def test_a_reply_that_a_call_has_returned_holds_nothing(scene):
    helper = Model(scene.world, scene.alpha, "helper")
    scene.beta.await_answer(scene.worker.send("helper@alpha"), "worker")
    helper.take()
    helper.end(b"6 x 7")
    scene.worker.end(b"42")
    assert scene.answer == b"42"


def test_a_request_that_fails_continues_the_task(scene):
    helper = Model(scene.world, scene.alpha, "helper")
    scene.worker.send("helper@alpha")
    scene.worker.end(b"Waiting.")
    helper.take()
    helper.end(None, "error")
    scene.worker.wait(RESUME_S)
    scene.worker.take()
    scene.worker.end(b"It failed.")
    assert scene.answer == b"It failed."


@pytest.mark.parametrize(
    ("to", "fields", "holds"),
    [
        ("human@beta", {}, False),
        ("human@beta", {"is_call": True}, True),
        ("lead@alpha", {}, False),
        ("lead@alpha", {"is_call": True}, True),
        ("human@alpha", {"is_call": True}, False),
        ("helper@alpha", {}, True),
        ("helper@alpha", {"any": True}, True),
        ("helper@alpha", {"wants_reply": False}, False),
    ],
)
def test_which_requests_keep_a_task_open(to, fields, holds):
    scene = Scene()
    Model(scene.world, scene.alpha, "helper")
    scene.worker.send(to, **fields)
    scene.worker.end(b"text")
    assert scene.answer == (None if holds else b"text")


def test_a_request_to_an_operator_counts_once_the_agent_has_waited_for_it(scene):
    scene.beta.await_answer(scene.worker.send("human@beta"), "worker")
    scene.worker.end(b"Waiting.")
    assert (scene.answer, scene.waits) == (None, Waits.REQUESTS)


def test_a_warning_to_an_operator_never_counts(scene):
    scene.beta.await_answer(scene.worker.send("human@beta", intent="warning", wants_reply=True), "worker")
    scene.worker.end(b"text")
    assert scene.answer == b"text"


def test_a_reminder_that_background_work_overtakes_still_starts_a_turn_of_its_task():
    scene = Scene()
    worker = scene.worker
    worker.start("first")
    worker.end(b"Started.")
    worker.wait(REMIND_S)
    (reminder,) = worker.queued()
    worker.run(ev.AgentReserved(worker.gid, reminder.msg_id))
    worker.notified("first")
    worker.start("second")
    worker.end(b"Started another.")
    worker.run(ev.Injected(worker.gid, reminder.msg_id, "submitted", "tmux"))
    worker.turn = "reminded"
    worker.run(
        ev.TurnSeen(worker.gid, worker.turn), ev.HookDeliveryObserved(worker.gid, (reminder.msg_id,), worker.turn)
    )
    worker.start("third")
    worker.end(b"And a third.")
    worker.notified("second")
    worker.end(b"One is left.")
    assert scene.answer is None
    worker.notified("third")
    worker.end(b"result")
    assert scene.answer == b"result"


@pytest.mark.parametrize("is_idle", [False, True])
def test_a_message_to_the_sender_counts_only_if_that_is_not_waiting(is_idle):
    world, alpha, beta = pair()
    boss, worker = Model(world, alpha, "boss"), Model(world, beta, "worker")
    boss.run(ev.AgentSeen(boss.gid, "working", True))
    task = boss.send("worker@beta")
    if is_idle:
        boss.end(b"Sent.")
        boss.wait(2)
    worker.take()
    worker.send("boss@alpha")
    worker.end(b"text")
    assert outcome_of(alpha.sent(task)) is (Outcome.DELIVERED if is_idle else Outcome.ANSWERED)


def test_a_script_gets_no_pending_work():
    scene = Scene(harness="", has_hooks=False)
    Model(scene.world, scene.alpha, "helper")
    scene.worker.send("helper@alpha")
    scene.worker.end(b"text")
    assert scene.answer == b"text"


def test_every_turn_of_a_task_has_its_trace_and_depth(scene):
    scene.worker.start("a")
    first = scene.worker.send("lead@alpha")
    scene.worker.end(b"Started.")
    scene.alpha.send("worker@beta", sender="lead", trace_id="ab" * 16)
    scene.worker.take()
    scene.worker.end(b"other")
    scene.worker.notified("a")
    rows = [scene.alpha.row(msg_id, "lead") for msg_id in (first, scene.worker.send("lead@alpha"))]
    assert len({(row.trace_id, row.depth) for row in rows}) == 1


def test_a_waiting_task_ends_with_the_session(scene):
    scene.worker.start("a")
    scene.worker.end(b"Started.")
    scene.worker.run(ev.AgentSeen(scene.worker.gid, "away"))
    assert (scene.sent.detail, scene.sent.progress, scene.sent.waits_for) == (END_DETAILS["session"], "Started.", "")


def test_an_answer_outlasts_a_full_disk(scene):
    scene.beta.store_broken = True
    scene.worker.end(b"42")
    scene.beta.store_broken = False
    scene.beta.run(ev.StoreRecovered())
    scene.beta.open()
    scene.world.settle()
    assert scene.answer == b"42"


def test_an_unconfirmed_task_ends_but_late_evidence_lets_a_turn_answer_it(scene):
    scene.worker.end(b"first")
    gid, scene.task = scene.worker.gid, scene.alpha.send("worker@beta")
    scene.world.settle()
    scene.beta.ready(scene.task, "worker")
    scene.restart()
    scene.worker.end(b"not for the task")
    scene.worker.wait(15)
    assert (scene.answer, outcome_of(scene.sent), scene.sent.answer) == (None, Outcome.UNCONFIRMED, "ended")
    scene.worker.run(ev.HookDeliveryObserved(gid, (scene.task,), scene.worker.turn))
    scene.worker.end(b"42")
    assert scene.answer == b"42"


def test_an_interim_report_gives_the_task_a_turn_and_leaves_the_work_pending():
    scene = Scene()
    worker = scene.worker
    worker.start("a")
    worker.end(b"Started.")
    worker.turn = "interim"
    worker.run(ev.TurnSeen(worker.gid, worker.turn), ev.WorkEnded(worker.gid, "a", worker.turn, is_interim=True))
    worker.start("a", COMMAND)
    worker.end(b"Half done.")
    worker.wait(1)
    assert (scene.answer, scene.sent.progress) == (None, "Started.\n\nHalf done.")
    assert len(worker.queued()) == 1, "only a command is left, which may be a server"


@pytest.mark.parametrize("restarts", [False, True])
def test_a_task_follows_its_turn_to_a_new_id(restarts):
    scene = Scene()
    worker = scene.worker
    worker.run(ev.TurnSeen(worker.gid, "renamed", was=worker.turn))
    worker.turn = "renamed"
    if restarts:
        scene.restart()
    worker.wait(60)
    worker.end(b"42")
    assert scene.answer == b"42"


def test_a_new_conversation_ends_a_waiting_task(scene):
    scene.worker.start("a")
    scene.worker.end(b"Started.")
    scene.worker.run(ev.ConversationReplaced(scene.worker.gid))
    scene.worker.notified("a")
    scene.worker.end(b"Some command has finished.")
    assert (scene.answer, scene.sent.detail) == (None, END_DETAILS["session"])


def test_a_notice_about_work_is_withdrawn_when_that_ends(scene):
    scene.worker.start("a", COMMAND)
    scene.worker.end(b"Started.")
    scene.worker.wait(1)
    (stale,) = scene.worker.queued()
    scene.worker.run(ev.WorkEnded(scene.worker.gid, "a"))
    scene.worker.wait(RESUME_S)
    assert scene.worker.take().msg_id != stale.msg_id
    scene.worker.end(b"42")
    assert scene.answer == b"42"


@pytest.mark.parametrize("host", ["alpha", "beta"])
def test_the_sender_sees_that_a_request_is_held_as_a_loop(scene, host):
    helper = Model(scene.world, getattr(scene, host), "helper")
    for _ in range(2):
        scene.worker.send("helper", body=b"the same")
        scene.worker.end(b"Waiting.")
        assert "loop" not in scene.sent.waits_for
        helper.take()
        helper.end(helper.host.new_id().encode())
        scene.worker.take()
    scene.worker.send("helper", body=b"the same")
    scene.worker.end(b"Waiting.")
    assert "loop" in scene.sent.waits_for


def test_a_request_does_not_belong_to_the_task_that_runs_when_its_send_returns(scene):
    helper = Model(scene.world, scene.alpha, "helper")
    scene.beta.send("helper@alpha", sender="worker")  # the broker has yet to confirm it
    scene.beta.run(ev.TurnEnded(scene.worker.gid, None, "interrupt", (), scene.worker.turn))
    scene.beta.run(ev.AgentSeen(scene.worker.gid, "idle", True))
    later = scene.beta.send("worker@beta")
    scene.beta.inject(later, "worker")
    scene.world.settle()
    assert len(helper.queued()) == 1
    assert not scene.beta.gateway.tasks.get(scene.worker.gid, later).pending.requests


def test_a_reminder_to_wait_is_replaced_when_the_last_request_is_cancelled(scene):
    Model(scene.world, scene.alpha, "helper")
    request = scene.worker.send("helper@alpha")
    scene.worker.end(b"Asked.")
    scene.worker.wait(REMIND_S)
    (reminder,) = scene.worker.queued()
    scene.beta.cancel(request)
    scene.worker.wait(1)
    assert scene.beta.state(reminder.msg_id, "worker") == "recalled"
    scene.worker.wait(RESUME_S)
    scene.worker.take()
    scene.worker.end(b"Done without it.")
    assert scene.answer == b"Done without it."
