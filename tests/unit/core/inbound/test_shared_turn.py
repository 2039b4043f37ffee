"""Results that are ready together share a turn, and a waiting task shares its turn with nothing else."""

import pytest

from fleettrio.core.inbound.push import MAX_SHARED, MAX_SHARED_CHARS
from fleettrio.core.model import events as ev
from fleettrio.core.model.outcome import Outcome, outcome_of
from tests.support.core.builders import pair
from tests.support.core.hook_delivery import HookClient
from tests.support.core.models import Model


class Scene:
    """The model `boss` on beta, whose requests go to the pull client `lead` on alpha."""

    def __init__(self, **boss):
        self.world, self.alpha, self.beta = pair()
        self.boss, self.hooks = Model(self.world, self.beta, "boss", **boss), HookClient(self.beta, "boss")

    def task(self, requests):
        """Give the boss a task, for which it makes requests and then waits. Return the ids of both."""
        task = self.alpha.send("boss@beta")
        self.boss.take()
        sent = [self.boss.send("lead@alpha", is_call=True) for _ in range(requests)]
        self.boss.end(b"Waiting.")
        return task, sent

    def reply(self, *requests, body=b"done"):
        replies = [self.alpha.reply(request, "lead", body) for request in requests]
        self.world.settle()
        return replies

    def states(self, ids):
        return [self.beta.state(msg_id, "boss") for msg_id in ids]

    def is_answered(self, task):
        return outcome_of(self.alpha.sent(task)) is Outcome.ANSWERED

    def wake(self):
        """Start a turn with what a wake-up call returns."""
        ids = self.hooks.received(self.hooks.rewake())
        self.boss.turn = f"woken by {ids[0]}"
        gid, turn = self.boss.gid, self.boss.turn
        self.boss.run(ev.AgentSeen(gid, "working", True), ev.TurnSeen(gid, turn))
        self.boss.run(ev.HookDeliveryObserved(gid, tuple(ids), turn))
        return ids


@pytest.mark.parametrize("has_hooks", [True, False])
def test_one_write_has_the_replies_and_notices_of_one_task(has_hooks):
    scene = Scene(has_hooks=has_hooks)
    (first, mine), (second, others) = scene.task(2), scene.task(1)
    scene.boss.wait(3)
    replies, other = scene.reply(*mine), scene.reply(*others)
    new = scene.alpha.send("boss@beta")
    scene.boss.take()
    assert scene.states([*replies, *other, new]) == ["injected", "injected", "waiting", "waiting"]
    scene.boss.end(b"42")
    assert [scene.is_answered(task) for task in (first, second, new)] == [True, False, False]


def test_a_notice_shares_the_turn_of_a_reply():
    scene = Scene()
    task = scene.alpha.send("boss@beta")
    scene.boss.take()
    request, _ = (scene.boss.send("lead@alpha", is_call=True, expires_in_ms=ms) for ms in (60_000, 1_000))
    scene.boss.end(b"Waiting.")
    scene.reply(request)
    scene.boss.wait(2)
    assert len(scene.boss.queued()) == 2
    scene.boss.take()
    scene.boss.end(b"42")
    assert (scene.is_answered(task), scene.boss.queued()) == (True, [])


@pytest.mark.parametrize(
    ("boss", "count", "size", "shared"),
    [({}, MAX_SHARED + 1, 1, MAX_SHARED), ({}, 3, MAX_SHARED_CHARS // 3, 2), ({"harness": ""}, 2, 1, 1)],
    ids=["many", "long", "script"],
)
def test_the_limits_of_one_write(boss, count, size, shared):
    scene = Scene(**boss)
    replies = scene.reply(*[scene.boss.send("lead@alpha") for _ in range(count)], body=b"x" * size)
    scene.boss.take()
    assert scene.states(replies) == ["injected"] * shared + ["waiting"] * (count - shared)


def test_a_reply_does_not_overtake_a_task_from_its_sender():
    scene = Scene()
    requests = [scene.boss.send("lead@alpha") for _ in range(2)]
    ids = [*scene.reply(requests[0]), scene.alpha.send("boss@beta", sender="lead"), *scene.reply(requests[1])]
    scene.boss.take()
    assert scene.states(ids) == ["injected", "waiting", "waiting"]


@pytest.mark.parametrize(
    ("outcome", "state"),
    [("nothing-written", "waiting"), ("unconfirmed", "unconfirmed(not-observed)"), ("crash", "unconfirmed(crashed)")],
)
def test_the_messages_of_one_write_share_its_outcome(outcome, state):
    scene = Scene()
    replies = scene.reply(*scene.task(2)[1])
    scene.beta.ready(replies[0], "boss")
    assert [row.msg_id for row in scene.beta.gateway.injected_with(scene.beta.row(replies[0], "boss"))] == replies[1:]
    if outcome == "crash":
        scene.beta.start()
    else:
        scene.beta.finish_write(replies[0], "boss", outcome)
    assert scene.states(replies) == [state] * 2


def test_a_write_that_was_not_committed_is_made_again():
    scene = Scene()
    task, requests = scene.task(2)
    replies = scene.reply(*requests)
    scene.beta.store_broken = True
    scene.beta.ready(replies[0], "boss")
    scene.beta.store_broken = False
    scene.beta.run(ev.StoreRecovered())
    scene.beta.open()
    scene.boss.take()
    scene.boss.end(b"42")
    assert (scene.states(replies), scene.is_answered(task)) == (["injected"] * 2, True)


@pytest.mark.parametrize("is_new_first", [False, True])
def test_each_wake_up_call_is_for_one_task(is_new_first):
    scene = Scene()
    (first, mine), (second, others) = scene.task(2), scene.task(1)
    new = [scene.alpha.send("boss@beta")] if is_new_first else []
    turns = [(first, scene.reply(*mine)), (second, scene.reply(*others))]
    new = new or [scene.alpha.send("boss@beta")]
    scene.world.settle()
    turns.insert(0 if is_new_first else 2, (new[0], new))
    for task, messages in turns:
        assert not scene.is_answered(task)
        assert scene.wake() == messages
        scene.boss.end(b"42")
        assert scene.is_answered(task)


@pytest.mark.parametrize(("boss", "is_taken"), [({}, False), ({"target": ""}, True)], ids=["terminal", "only hooks"])
def test_a_prompt_hook_leaves_the_result_of_a_waiting_task_if_the_agent_can_be_woken(boss, is_taken):
    scene = Scene(**boss)
    replies = scene.reply(*scene.task(1)[1])
    note = scene.alpha.send("boss@beta", wants_reply=False)
    scene.world.settle()
    assert scene.hooks.fetch() == [*replies * is_taken, note]
