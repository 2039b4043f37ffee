"""The reply to an open request passes a full inbox, and nothing else does."""

import pytest

from fleettrio.core.model.requests import ReplyRequested
from fleettrio.core.model.settings import InboxLimits
from tests.support.core.following import pass_time, reader_pair

LIMIT = 3


class Scene:
    """A request from alpha's operator to a pull client, and a broker that keeps the queue of a full inbox."""

    def __init__(self, to="reader@beta", **fields):
        self.world, self.alpha, self.beta = reader_pair(limits=InboxLimits(messages=LIMIT))
        self.name, _, host = to.partition("@")
        self.worker = self.beta if host == "beta" else self.alpha
        self.task = self.alpha.send(to, **fields)
        self.world.settle()
        self.worker.drain(self.name)
        self.world.settle()
        self.queue = []

    def route(self, sender, publish):
        if publish.envelope.to == self.alpha.gid("human") and self.alpha.gateway.ledger.is_full(publish.envelope.to):
            sender.write_publish(publish)
            sender.settle_publish(publish)
            self.queue.append(sender.signed(publish))
        else:
            self.world.route(sender, publish)

    def wait(self, seconds=0):
        return pass_time(self.world, seconds, self.route)

    def fill(self, seconds=20):
        for _ in range(LIMIT + 1):
            self.beta.send("human@alpha")
        self.wait(seconds)

    def reply(self, body=b"done"):
        msg_id = self.worker.reply(self.task, self.name, body)
        self.wait()
        return msg_id

    def stored(self):
        return self.alpha.gateway.ledger.queue(self.alpha.gid("human")).count


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("to", ["reader@beta", "lead@alpha"])
def test_first_reply_passes_and_the_limit_holds_for_the_rest(to, is_restarted):
    scene = Scene(to)
    scene.fill()
    if is_restarted:
        scene.alpha.start()
        scene.alpha.open()
    wait = scene.alpha.await_answer(scene.task)
    reply = scene.reply()
    assert scene.alpha.results[wait].answers == ((reply, scene.alpha.gid("human")),)
    scene.reply(b"and more")
    scene.worker.send("human@alpha", sender=scene.name)
    scene.wait(20)
    assert scene.stored() == LIMIT


def test_original_is_a_duplicate_of_its_copy():
    scene = Scene()
    scene.fill()
    replies = [scene.reply(), scene.reply(b"and more")]
    taken = scene.alpha.drain("human")
    for parsed in scene.queue:
        scene.alpha.receive(parsed)
    taken += scene.alpha.drain("human")
    scene.wait()
    assert [msg_id for msg_id in taken if msg_id in replies] == replies
    assert [scene.beta.sent_state(reply) for reply in replies] == ["drained"] * 2
    assert scene.alpha.journal == scene.beta.journal == []


def test_reply_that_was_sent_before_the_inbox_was_announced_as_full_passes_too():
    scene = Scene()
    scene.fill(0)
    reply = scene.reply()
    assert not scene.alpha.sent(scene.task).answered_by
    scene.wait(4)
    assert scene.alpha.sent(scene.task).answered_by == reply


def test_reply_does_not_fail_because_the_brokers_queue_is_full_too():
    scene = Scene()
    scene.fill()
    reply = scene.beta.reply(scene.task, "reader")
    original, copy = scene.beta.pop_publishes()
    scene.beta.write_publish(original)
    scene.beta.settle_publish(original, "nacked")
    assert scene.beta.sent(reply).is_queued
    scene.route(scene.beta, copy)
    scene.wait()
    assert (scene.alpha.sent(scene.task).answered_by, scene.beta.sent_state(reply)) == (reply, "held")


@pytest.mark.parametrize("to", ["reader@beta", "lead@alpha"])
def test_reply_to_a_message_that_wants_none_does_not_pass(to):
    scene = Scene(to, wants_reply=False)
    scene.fill()
    scene.reply()
    assert scene.stored() == LIMIT


def test_only_the_recipient_of_a_request_can_pass():
    scene = Scene()
    scene.fill()
    beta, request = scene.beta, scene.beta.row(scene.task, "reader")
    beta.run(ReplyRequested(call=0, sender=beta.gid("worker"), original=request, body=b"me", msg_id=beta.new_id()))
    scene.wait()
    assert scene.stored() == LIMIT
