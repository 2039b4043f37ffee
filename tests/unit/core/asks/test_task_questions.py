"""A model's question to the sender of its task needs no listener."""

import pytest

from fleettrio.config.settings import NotifySection
from fleettrio.core.asks.responder import REPOLL_GRACE_S
from fleettrio.core.asks.task_questions import with_task
from fleettrio.core.model import requests as ask
from fleettrio.core.model.outcome import Outcome, outcome_of
from tests.support.core.asks import (
    TURN,
    answer_ids,
    pulled_ids,
    send_answer,
    send_question,
    start_listening,
    wait_for_answer,
)
from tests.support.core.builders import pair
from tests.support.core.models import Model


class Scene:
    """A worker on beta is in the turn of a task from `sender`: a model, alpha's operator or its script `lead`."""

    def __init__(self, sender, host="alpha"):
        self.world, self.alpha, self.beta = pair(notify_on=NotifySection().on)
        self.sender, self.host = sender, self.alpha if host == "alpha" else self.beta
        self.worker = Model(self.world, self.beta, "worker")
        if sender == "model":
            self.model = Model(self.world, self.host, "model")
            self.outer = self.alpha.send(f"model@{host}")
            self.model.take()
        self.task = self.host.send("worker@beta", sender=sender)
        self.worker.take()
        if sender == "model":
            self.model.end(b"waiting for the worker")

    def ask(self, **fields):
        question = send_question(self.beta, f"{self.sender}@{self.host.name}", **fields)
        self.world.settle()
        self.call = wait_for_answer(self.beta, question)
        return question

    def assert_answered_through(self, question):
        answer, _ = send_answer(self.host, question, self.sender)
        self.world.settle()
        assert answer_ids(self.beta, self.call) == [answer]

    def notices(self):
        return [row for row in self.model.queued() if row.intent == "warning"]


@pytest.mark.parametrize("host", ["alpha", "beta"])
def test_lead_between_turns_is_woken_and_its_own_task_stays_open(host):
    scene = Scene("model", host)
    question = scene.ask()
    notice = scene.model.take()
    assert question[-8:].encode() in scene.host.bodies[notice.key]
    scene.assert_answered_through(question)
    scene.model.end(b"I have answered")
    assert outcome_of(scene.alpha.sent(scene.outer)) is Outcome.DELIVERED
    scene.worker.end(b"result")
    scene.model.take()
    scene.model.end(b"report")
    assert outcome_of(scene.alpha.sent(scene.outer)) is Outcome.ANSWERED


def test_lead_that_was_told_to_poll_again_is_woken_at_once_and_only_once():
    scene = Scene("model")
    scene.alpha.run(ask.CallAgain("tools", scene.model.gid))
    question = scene.ask()
    assert len(scene.notices()) == 1
    scene.model.wait(3 * REPOLL_GRACE_S)
    assert len(scene.notices()) == 1
    scene.assert_answered_through(question)


def test_lead_that_fetched_the_question_is_woken_only_if_it_does_not_answer():
    scene = Scene("model")
    call = start_listening(scene.alpha, "model")
    question = scene.ask()
    assert (pulled_ids(scene.alpha, call), scene.notices()) == ([question], [])
    scene.model.wait(REPOLL_GRACE_S + 1)
    assert len(scene.notices()) == 1


@pytest.mark.parametrize("end", ["answer", "cancel", "expire"])
def test_notice_is_withdrawn_with_its_question(end):
    scene = Scene("model")
    question = scene.ask(expires_in_ms=30_000)
    assert len(scene.notices()) == 1
    if end == "answer":
        scene.assert_answered_through(question)
    elif end == "cancel":
        scene.beta.cancel(question)
    scene.model.wait(31 if end == "expire" else 1)
    assert scene.notices() == []


def test_operator_is_notified_of_each_question_and_can_answer_later():
    scene = Scene("human")
    scene.worker.send("human@alpha", wants_reply=False)
    for turn_id in ("first", "second"):
        scene.alpha.notified.clear()
        question = scene.ask(turn_id=turn_id)
        assert [alert.about for alert in scene.alpha.notified] == [(question, scene.alpha.gid("human"))]
        scene.worker.wait(REPOLL_GRACE_S + 1)
        scene.assert_answered_through(question)


def test_answer_to_an_expired_copy_reaches_the_open_one():
    scene = Scene("human")
    old = scene.ask(expires_in_ms=10_000)
    scene.worker.wait(11)
    assert scene.alpha.state(old, "human") == "expired"
    other = scene.ask(turn_id="another question")
    new = scene.ask()
    scene.assert_answered_through(old)
    assert [scene.alpha.state(one, "human") for one in (other, new)] == ["waiting", "drained"]


def test_restarted_host_still_knows_the_task():
    scene = Scene("human")
    scene.alpha.start()
    scene.alpha.open()
    scene.worker.wait(1)
    scene.assert_answered_through(scene.ask())


def test_script_that_is_not_listening_gets_nothing():
    scene = Scene("lead")
    assert scene.beta.sent_state(scene.ask()) == "failed(no-waiter)"
    assert scene.alpha.drain("lead") == []


def test_question_to_anyone_else_still_needs_a_listener():
    scene = Scene("model")
    scene.sender = "human"
    assert scene.beta.sent_state(scene.ask()) == "failed(no-waiter)"


@pytest.mark.parametrize("task", ["of another sender", "unknown"])
def test_naming_a_task_that_the_recipient_did_not_send_wakes_nobody(task):
    scene = Scene("human")
    scene.sender, scene.model = "model", Model(scene.world, scene.alpha, "model")
    question = scene.ask(turn_id=with_task(TURN, scene.beta.new_id() if task == "unknown" else scene.task))
    assert (scene.beta.sent_state(question), scene.notices()) == ("failed(no-waiter)", [])
