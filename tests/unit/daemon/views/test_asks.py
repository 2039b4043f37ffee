"""Status text of questions, answers and tasks on the sending and receiving hosts."""

import re

import pytest

from fleettrio.core.model import events as ev
from fleettrio.daemon.views import reasons
from fleettrio.daemon.views.messages import inbox_view, sent_view
from fleettrio.ids import MsgId, short_id
from fleettrio.schema import MessageView
from tests.support.core.asks import send_answer, send_question, start_listening, wait_for_answer
from tests.support.core.builders import Host, pair


def sent(host: Host, msg_id: MsgId) -> MessageView:
    row = host.gateway.outbox.get((msg_id, host.sent(msg_id).gid)) or host.sent(msg_id)
    return sent_view(row, host.gateway, host.clock.now.wall)


def received(host: Host, msg_id: MsgId, name: str) -> MessageView:
    return inbox_view(host.row(msg_id, name), host.gateway, host.clock.now.wall)


def transcript(*views: MessageView) -> str:
    """Join the status texts, masking the time of day and the details that the core supplies."""
    texts = [view.sentence.replace(view.detail, "DETAIL") if view.detail else view.sentence for view in views]
    return "".join(re.sub(r"\d\d:\d\d:\d\d", "TIME", text) + "\n" for text in texts)


def test_status_of_an_open_and_an_answered_question(snapshot) -> None:
    world, alpha, beta = pair()
    start_listening(alpha)
    question = send_question(beta)
    world.settle()
    pending = sent(beta, question)
    assert f"fleettrio answer {short_id(question)} 'TEXT'" in received(alpha, question, "lead").sentence
    wait_for_answer(beta, question)
    reply, _ = send_answer(alpha, question)
    world.settle()
    assert (sent(beta, question).state, sent(beta, question).exit_code) == ("answered", 0)
    snapshot("question_answered", transcript(pending, received(alpha, question, "lead")))
    late, _ = send_answer(alpha, question)
    world.settle()
    assert reasons.NO_WAITER["answered"].format(who="worker@beta") in sent(alpha, late).sentence
    assert sent(alpha, late).exit_code == 3
    assert reply != late


def test_unanswered_question_shows_the_reason(snapshot) -> None:
    world, alpha, beta = pair()
    first = send_question(beta)
    world.settle()
    ignored = sent(beta, first), received(alpha, first, "lead")
    start_listening(alpha)
    lost = send_question(beta)
    world.settle()
    alpha.start()
    alpha.open()
    world.settle()
    assert reasons.NO_WAITER["restarted"].format(host="alpha") in sent(beta, lost).sentence
    start_listening(alpha)
    question = send_question(beta)
    world.settle()
    beta.cancel(question)
    world.settle()
    snapshot("question_unanswered", transcript(*ignored, sent(beta, question), received(alpha, question, "lead")))


def test_status_of_a_task_in_progress_and_ended_without_a_reply(snapshot) -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(task, "worker")
    beta.run(ev.AgentSeen(beta.gid("worker"), "working", observed=True))
    beta.wait(2)
    world.settle()
    working = sent(alpha, task)
    beta.run(ev.AgentSeen(beta.gid("worker"), "idle", observed=True))
    beta.wait(3)
    world.settle()
    view = sent(alpha, task)
    assert (view.state, view.reason, view.exit_code) == ("ended", "no answer", 3)
    snapshot("task_unanswered", transcript(working, view, received(beta, task, "worker")))
    beta.run(ev.TurnEnded(beta.gid("worker"), b"", "done"))


def test_automatic_reply_is_labelled(snapshot) -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(task, "worker")
    beta.run(ev.TurnEnded(beta.gid("worker"), b"all is well", "done", (beta.new_id(),)))
    world.settle()
    view = sent(alpha, task)
    assert (view.state, view.reason, view.exit_code) == ("answered", "auto", 0)
    snapshot("task_auto_reply", transcript(view))


@pytest.mark.parametrize(("status", "seconds", "hints"), [("working", 2, 0), ("working", 301, 1), ("blocked", 2, 1)])
def test_a_blocked_or_long_turn_points_to_peek(status, seconds, hints):
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(task, "worker")
    beta.run(ev.AgentSeen(beta.gid("worker"), status, observed=True))
    queued = alpha.send("worker@beta", sender="lead")
    for _ in range(seconds):
        beta.wait(1)
        beta.run(ev.AgentSeen(beta.gid("worker"), status, observed=True), ev.HeartbeatDue())
        world.settle()
    for view in (sent(alpha, task), sent(alpha, queued)):
        assert view.sentence.count("fleettrio peek worker@beta") == hints, view.sentence
