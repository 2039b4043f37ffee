"""How a task is settled when the agent's turn ends, and what its sender is told."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.calls import WaitResult
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.tasks.tracker import UNSEEN_S
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import Host, World, agent, pair, summarise
from tests.support.core.turns import observe, start_task


def _is_presence(action: do.Action) -> bool:
    return isinstance(action, do.Publish) and action.envelope.kind == Kind.PRESENCE


def go_idle(host: Host) -> None:
    observe(host, "idle")
    host.last = [action for action in host.wait(3) if not _is_presence(action)]


def test_turn_ending_without_reply_sends_receipt_and_completes_wait() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    call = alpha.await_answer(task, "lead")
    go_idle(beta)
    assert summarise(beta.last) == ["record injected owed", "publish OUTCOME alpha ended"]
    world.settle()
    assert beta.row(task, "worker").notified
    assert (alpha.sent_state(task), alpha.sent(task).answer) == ("injected", "ended")
    result = alpha.results[call]
    assert isinstance(result, WaitResult)
    assert result.rows[0].answer == "ended"


def test_unconfirmed_ended_receipt_is_resent_after_restart() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    go_idle(beta)
    beta.pop_publishes()
    beta.start()
    assert "publish OUTCOME alpha ended" in summarise(beta.open())
    world.settle()
    assert alpha.sent(task).answer == "ended"


def test_task_lapses_if_the_daemon_restarts_just_after_its_agent_went_idle() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    observe(beta, "idle")
    beta.start()
    beta.open()
    go_idle(beta)
    world.settle()
    assert alpha.sent(task).answer == "ended"


def test_unconfirmed_task_ends_although_its_agent_has_shown_neither_work_nor_hooks() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.ready(task, "worker")
    beta.start()
    beta.open()
    observe(beta, "idle")
    world.settle()
    beta.wait(UNSEEN_S)
    world.settle()
    assert (alpha.sent_state(task), alpha.sent(task).answer) == ("unconfirmed(crashed)", "ended")


def test_reply_after_turn_end_still_answers_the_task() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    go_idle(beta)
    world.settle()
    reply = beta.reply(task, "worker")
    world.settle()
    assert (alpha.sent(task).answer, alpha.sent(task).answered_by) == ("", reply)
    assert beta.row(task, "worker").answer == "answered"


def test_reply_within_turn_suppresses_ended_receipt() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    beta.reply(task, "worker")
    world.settle()
    go_idle(beta)
    assert summarise(beta.last) == []
    assert alpha.sent(task).answer == ""


def test_reply_does_not_duplicate_in_flight_injected_receipt() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.ready(task, "worker")
    beta.finish_write(task, "worker", detail="its program")
    (receipt,) = beta.pop_publishes()
    beta.reply(task, "worker")
    beta.write_publish(receipt)
    assert not [line for line in summarise(beta.settle_publish(receipt, "confirmed")) if "INJECTED" in line]
    assert beta.row(task, "worker").notified


def test_unsent_reply_does_not_answer_the_task() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    beta.reply(task, "worker", b" ")
    assert beta.row(task, "worker").answer == ""


def test_late_ended_receipt_does_not_override_reply() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    go_idle(beta)
    (receipt,) = [publish for publish in beta.pop_publishes() if publish.envelope.kind == Kind.OUTCOME]
    beta.reply(task, "worker")
    world.settle()
    beta.write_publish(receipt)
    alpha.receive(beta.signed(receipt))
    assert alpha.sent(task).answer == ""


def test_idle_does_not_end_task_unless_agent_was_seen_working() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(task, "worker")
    observe(beta, "working", looked=False)
    go_idle(beta)
    world.settle()
    assert (beta.row(task, "worker").answer, alpha.sent(task).answer) == ("", "")


def test_work_observed_during_injection_counts_for_the_task() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.ready(task, "worker")
    observe(beta, "working")
    beta.finish_write(task, "worker")
    go_idle(beta)
    world.settle()
    assert alpha.sent(task).answer == "ended"


def test_brief_idle_period_does_not_end_turn() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    observe(beta, "idle")
    assert beta.gateway.is_turn_ending(beta.gid("worker"))
    beta.wait(1)
    observe(beta, "working")
    beta.wait(3)
    assert beta.row(task, "worker").answer == ""


def test_next_task_ends_previous_turn() -> None:
    world, alpha, beta = pair()
    first = start_task(world, alpha, beta)
    observe(beta, "idle")
    second = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(second, "worker")
    world.settle()
    assert [alpha.sent(task).answer for task in (first, second)] == ["ended", ""]


def test_session_end_ends_open_tasks() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    observe(beta, "away")
    world.settle()
    assert (alpha.sent(task).answer, alpha.sent(task).detail) == ("ended", END_DETAILS["session"])


def test_open_task_survives_restart() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    beta.start()
    beta.open()
    go_idle(beta)
    world.settle()
    assert alpha.sent(task).answer == "ended"


def test_local_sender_learns_of_an_ended_task_in_the_same_commit_after_restart() -> None:
    """Loading the sender's row would take a second commit, and a crash before that would leave it waiting."""
    world, _, beta = pair()
    task = beta.send("worker")
    beta.inject(task, "worker")
    observe(beta, "working")
    beta.start()
    beta.open()
    actions = beta.gateway.handle(ev.TurnEnded(beta.gid("worker"), None, "interrupt", ()), world.clock.now)
    records = [action for action in actions if isinstance(action, do.RecordInbox | do.RecordSent)]
    assert [(one.row.msg_id, one.row.answer) for one in records] == [(task, "ended")] * 2


def test_assumed_work_does_not_count_as_observed_after_restart() -> None:
    """An injection marks the agent as working, but a program that never shows its activity keeps looking idle."""
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.ready(task, "worker")
    observe(beta, "working", looked=False)
    beta.finish_write(task, "worker")
    world.settle()
    beta.start()
    beta.open()
    go_idle(beta)
    world.settle()
    assert (beta.row(task, "worker").answer, alpha.sent(task).answer) == ("", "")


def test_work_observed_after_being_assumed_survives_restart() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.ready(task, "worker")
    observe(beta, "working", looked=False)
    beta.finish_write(task, "worker")
    observe(beta, "working")
    beta.start()
    beta.open()
    go_idle(beta)
    world.settle()
    assert alpha.sent(task).answer == "ended"


def test_no_ended_receipt_if_no_reply_is_wanted() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta, wants_reply=False)
    go_idle(beta)
    assert summarise(beta.last) == []
    assert beta.row(task, "worker").answer == ""


def test_turn_end_ends_only_unanswered_tasks() -> None:
    world, alpha, beta = pair()
    first = start_task(world, alpha, beta)
    second = alpha.send("worker@beta", sender="lead", when="now")
    world.settle()
    beta.inject(second, "worker")
    beta.reply(first, "worker")
    go_idle(beta)
    world.settle()
    assert [alpha.sent(task).answer for task in (first, second)] == ["", "ended"]


def test_local_sender_gets_ended_receipt_without_broker() -> None:
    world = World("alpha")
    (alpha,) = world.hosts
    alpha.run(AttachRequested(alpha.call(), agent("worker", "alpha")))
    task = alpha.send("worker", sender="lead")
    alpha.inject(task, "worker")
    observe(alpha, "working")
    call = alpha.await_answer(task, "lead")
    go_idle(alpha)
    assert isinstance(alpha.results[call], WaitResult)
    assert alpha.sent(task).answer == "ended"


def test_ended_receipt_keeps_injected_state_and_journals_no_anomaly() -> None:
    """`ended` is sent as an ordinary OUTCOME state, which an older host can ignore."""
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    go_idle(beta)
    world.settle()
    go_idle(beta)
    assert alpha.sent_state(task) == "injected"
    assert not [note for note in alpha.journal if note.what in ("unknown-word", "contradiction")]


def end_turn(host: Host, output: bytes | None = b"all is well", how: str = "done", ids: int = 1) -> None:
    new = tuple(host.new_id() for _ in range(ids))
    host.last = host.run(ev.TurnEnded(host.gid("worker"), output, how, new))


def test_final_output_is_sent_as_reply_marked_auto() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    call = alpha.await_answer(task, "lead")
    end_turn(beta)
    world.settle()
    result = alpha.results[call]
    assert isinstance(result, WaitResult)
    ((reply, _),) = result.answers
    assert alpha.row(reply, "lead").auto
    assert alpha.bodies[reply, alpha.gid("lead")] == b"all is well"
    assert (alpha.sent(task).answer, alpha.sent(task).answered_by) == ("auto", reply)
    assert (beta.row(task, "worker").answer, beta.resend_bodies) == ("auto", {})


@pytest.mark.parametrize("is_typed", [False, True])
def test_failed_turn_reports_its_cause_and_its_output_unless_the_operator_typed(is_typed):
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    if is_typed:
        beta.run(ev.PromptTyped(beta.gid("worker")))
    cause = "overloaded " * 20
    beta.run(ev.TurnEnded(beta.gid("worker"), b"Half\nof it " * 500, "error", (beta.new_id(),), problem=cause))
    world.settle()
    row = alpha.sent(task)
    assert (row.answer, row.answered_by, cause in row.detail) == ("ended", None, True)
    assert ("Half of it" in row.detail, row.detail.endswith("…")) == (not is_typed, not is_typed)


def test_explicit_reply_replaces_auto_reply() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    end_turn(beta)
    world.settle()
    reply = beta.reply(task, "worker")
    world.settle()
    assert (alpha.sent(task).answer, alpha.sent(task).answered_by) == ("", reply)


@pytest.mark.parametrize("how", ["interrupt", "error", "typed"])
def test_no_auto_reply_unless_turn_completed_normally(how: str) -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    end_turn(beta, how=how)
    world.settle()
    assert alpha.sent(task).answer == "ended"
    assert alpha.sent(task).detail == END_DETAILS[how]
    assert alpha.sent(task).answered_by is None


@pytest.mark.parametrize("mode", ["nag", "manual"])
def test_no_auto_reply_in_other_reply_modes(mode: str) -> None:
    world, alpha, beta = pair()
    beta.gateway.components.task_tracker._reply_mode = lambda _gid: mode
    task = start_task(world, alpha, beta)
    end_turn(beta)
    world.settle()
    assert alpha.sent(task).answer == "ended"


def test_turn_without_final_output_ends_unanswered() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    end_turn(beta, output=None)
    world.settle()
    assert alpha.sent(task).answer == "ended"


def test_auto_reply_is_resent_until_confirmed_across_restart() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    end_turn(beta)
    assert "publish REPLY" in summarise(beta.last)
    (first,) = [publish for publish in beta.pop_publishes() if publish.envelope.kind == Kind.REPLY]
    beta.run(ev.SessionClosed(1, "gone"))
    beta.start()
    assert "publish REPLY" in summarise(beta.open())
    (resent,) = [publish for publish in beta.out if publish.envelope.kind == Kind.REPLY]
    assert (resent.sent[0].header, resent.body) == (first.sent[0].header, first.body), "a resend must be byte-identical"
    world.settle()
    assert alpha.sent(task).answer == "auto"
    assert not beta.resend_bodies
    beta.run(ev.SessionClosed(1, "gone"))
    assert "publish REPLY" not in summarise(beta.open())


def test_auto_reply_written_during_a_store_failure_survives_a_later_restart() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    beta.store_broken = True
    end_turn(beta)
    beta.run(ev.SessionClosed(1, "store"))
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    beta.start()
    beta.open()
    world.settle()
    assert alpha.sent(task).answer == "auto"


def test_auto_reply_that_will_be_resent_does_not_fail() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    end_turn(beta)
    (publish,) = [publish for publish in beta.pop_publishes() if publish.envelope.kind == Kind.REPLY]
    beta.write_publish(publish)
    beta.settle_publish(publish, "nacked")
    assert beta.sent_state(publish.envelope.msg_id) == "queued(nacked)"
    beta.run(ev.SessionClosed(1, "gone"))
    beta.open()
    world.settle()
    assert alpha.sent(task).answer == "auto"


def test_auto_reply_waits_for_broker_connection() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    beta.run(ev.SessionClosed(1, "gone"))
    end_turn(beta)
    assert beta.resend_bodies
    beta.open()
    world.settle()
    assert alpha.sent(task).answer == "auto"


def test_local_auto_reply_needs_no_broker() -> None:
    world = World("alpha")
    (alpha,) = world.hosts
    alpha.run(AttachRequested(alpha.call(), agent("worker", "alpha")))
    task = alpha.send("worker", sender="lead")
    alpha.inject(task, "worker")
    call = alpha.await_answer(task, "lead")
    end_turn(alpha)
    result = alpha.results[call]
    assert isinstance(result, WaitResult)
    assert len(result.answers) == 1
    assert alpha.sent(task).answer == "auto"


def test_auto_replies_are_limited_to_the_supplied_ids() -> None:
    world, alpha, beta = pair()
    first = start_task(world, alpha, beta)
    second = alpha.send("worker@beta", sender="lead", when="now", body=b"and that")
    world.settle()
    beta.inject(second, "worker")
    end_turn(beta, ids=1)
    world.settle()
    assert [alpha.sent(task).answer for task in (first, second)] == ["auto", "ended"]
