"""A request that gets no answer is reported to its sender, once."""

import pytest

from fleettrio.config.settings import NotifySection
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.core.model.notices import WAKE_UP
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.settings import LoopLimits
from fleettrio.core.notify.outcomes import BATCH, MAX_NOTICES
from fleettrio.core.tasks.waiting import RESUME_S
from tests.support.core.builders import TRACE, agent, pair
from tests.support.core.models import Model


class Scene:
    """The model `boss` on alpha, and the model `helper` on `where`."""

    def __init__(self, where="beta"):
        self.world, self.alpha, self.beta = pair(notify_on=NotifySection().on)
        self.there, self.to = getattr(self, where), f"helper@{where}"
        self.boss, self.helper = Model(self.world, self.alpha, "boss"), Model(self.world, self.there, "helper")
        self.alpha.notified.clear()

    def send(self, sender="boss", to=None, **fields):
        msg_id = self.alpha.send(to or self.to, sender=sender, **fields)
        self.world.settle()
        return msg_id

    def end(self):
        self.helper.take()
        self.helper.end(None, "error")

    def fail(self):
        self.helper.run(ask.DetachRequested(self.there.call(), self.helper.gid, forget=True))

    def expire(self):
        self.boss.wait(61)

    def doubt(self):
        row = self.helper.queued()[0]
        self.there.ready(row.msg_id, "helper")
        self.there.finish_write(row.msg_id, "helper", "unconfirmed")
        self.boss.wait(15)

    def inbox(self, name="boss"):
        return list(self.alpha.gateway.ledger.queue(self.alpha.gid(name)))

    def text(self, row):
        return self.alpha.bodies[row.key].decode()

    def failures(self, name):
        return [row.msg_id for row in self.alpha.gateway.unreported_failures(self.alpha.gid(name))]

    def alerts(self, what):
        return [alert for alert in self.alpha.notified if alert.what == what]

    def restart(self):
        self.alpha.start()
        self.alpha.open()
        self.world.settle()

    def begin_task(self):
        task = self.beta.send("boss@alpha")
        assert self.boss.take().msg_id == task
        return task


ENDINGS = {"end": Outcome.ENDED, "fail": Outcome.FAILED, "expire": Outcome.EXPIRED, "doubt": Outcome.UNCONFIRMED}


@pytest.mark.parametrize("where", ["alpha", "beta"])
@pytest.mark.parametrize("ending", ENDINGS)
def test_each_outcome_wakes_a_model_once_and_continues_its_task(ending, where):
    scene = Scene(where)
    task, request = scene.begin_task(), scene.send(expires_in_ms=60_000)
    scene.boss.end(b"Waiting.")
    getattr(scene, ending)()
    sent = scene.alpha.sent(request)
    assert outcome_of(sent) is ENDINGS[ending]
    scene.restart()
    scene.boss.wait(RESUME_S)
    (notice,) = scene.inbox()
    assert (notice.re, notice.trace_id, notice.wants_reply) == (request, sent.trace_id, False)
    assert all(part in scene.text(notice) for part in (scene.to.partition("@")[0], sent.reason, sent.detail))
    assert scene.failures("boss") == []
    scene.boss.take()
    scene.boss.end(b"It failed.")
    assert (outcome_of(scene.beta.sent(task)), scene.inbox()) == (Outcome.ANSWERED, [])


def test_the_notice_has_the_progress():
    scene = Scene()
    scene.send()
    scene.helper.take()
    scene.helper.start("a")
    scene.helper.end(b"Half of it is done.")
    scene.helper.run(ev.AgentSeen(scene.helper.gid, "away"))
    text = scene.text(scene.inbox()[0])
    assert END_DETAILS["session"] in text
    assert "Half of it is done." in text


def test_the_notice_shares_the_commit_of_the_outcome():
    scene = Scene("alpha")
    request = scene.send()
    scene.helper.take()
    scene.alpha.store_broken = True
    scene.helper.end(None, "error")
    assert scene.inbox() == []
    scene.alpha.store_broken = False
    scene.alpha.run(ev.StoreRecovered())
    assert [row.re for row in scene.inbox()] == [request]


@pytest.mark.parametrize("sender", ["boss", "human"])
@pytest.mark.parametrize("ending", ["end", "fail"])
@pytest.mark.parametrize("waits", ["before", "after", "after a restart"])
def test_an_outcome_that_a_call_returns_leaves_no_notice(sender, ending, waits):
    scene = Scene()
    request = scene.send(sender)
    if waits == "before":
        scene.alpha.await_answer(request, sender)
    getattr(scene, ending)()
    assert len(scene.inbox(sender)) == (waits != "before")
    if waits == "after a restart":
        scene.restart()
    if waits == "before":
        assert scene.alerts("failed") == []
    else:
        scene.alpha.await_answer(request, sender)
    assert (scene.inbox(sender), scene.failures(sender)) == ([], [])


@pytest.mark.parametrize(("event", "left"), [(ask.CallTimedOut, 0), (ask.CallEnded, 1)])
def test_a_wait_for_several_shows_an_outcome_unless_it_is_aborted(event, left):
    scene = Scene()
    rows, call = tuple(scene.alpha.sent(scene.send()) for _ in range(2)), scene.alpha.call()
    scene.alpha.run(ask.WaitRequested(call, "s", scene.boss.gid, rows, "answer"))
    scene.end()
    scene.alpha.run(event(call, "s", *[True] * left))
    assert len(scene.inbox()) == left


def test_a_task_is_answered_in_the_turn_whose_call_returned_the_outcome():
    scene = Scene()
    task, request = scene.begin_task(), scene.send()
    scene.end()
    scene.alpha.await_answer(request, "boss")
    scene.boss.end(b"It failed.")
    assert outcome_of(scene.beta.sent(task)) is Outcome.ANSWERED


def test_a_late_reply_takes_the_place_of_the_notice():
    scene = Scene()
    task, request = scene.begin_task(), scene.send()
    scene.end()
    reply = scene.beta.reply(request, "helper")
    scene.world.settle()
    scene.boss.end(b"Waiting.")
    assert [row.msg_id for row in scene.inbox()] == [reply]
    assert outcome_of(scene.beta.sent(task)) is Outcome.DELIVERED
    scene.boss.take()
    scene.boss.end(b"42")
    assert outcome_of(scene.beta.sent(task)) is Outcome.ANSWERED


@pytest.mark.parametrize("sender", ["boss", "human"])
def test_a_cancellation_is_not_reported(sender):
    scene = Scene()
    request = scene.send(sender)
    scene.alpha.cancel(request)
    scene.world.settle()
    assert (outcome_of(scene.alpha.sent(request)), scene.inbox(sender)) == (Outcome.CANCELLED, [])
    assert scene.alerts("failed") == []


def test_the_operator_is_notified_and_finds_the_reason_days_later():
    scene = Scene()
    request = scene.send("human")
    scene.helper.take()
    ids = (scene.beta.new_id(),)
    scene.helper.run(ev.TurnEnded(scene.helper.gid, b"a secret", "error", ids, scene.helper.turn, "no credit"))
    ((alert,), (notice,)) = scene.alpha.notified, scene.inbox("human")
    assert (alert.what, alert.about, request[-8:] in alert.text, "secret" in alert.text) == (
        "failed",
        notice.key,
        True,
        False,
    )
    assert (notice.re, "no credit" in scene.text(notice)) == (None, True)
    scene.world.clock.advance(3 * 86_400)
    scene.restart()
    assert scene.alpha.drain("human") == [notice.msg_id]


@pytest.mark.parametrize("is_pulling", [False, True])
def test_a_pull_returns_the_operators_failure_in_place_of_its_notice(is_pulling):
    scene = Scene()
    request = scene.send("human")
    if is_pulling:
        scene.alpha.pull("human", wait=True)
    scene.fail()
    assert (len(scene.inbox("human")), len(scene.alerts("failed")), scene.alerts("reply")) == (not is_pulling, 1, [])
    assert (scene.alpha.drain("human"), scene.inbox("human"), scene.failures("human")) == ([], [], [request])


@pytest.mark.parametrize("script", [{"takes": "pull"}, {"transport": "process"}, {"transport": "stream"}])
@pytest.mark.parametrize(("how", "messages"), [("error", 0), ("interrupt", 1)])
def test_a_script_gets_a_message_only_for_an_interrupt(script, how, messages):
    scene = Scene()
    scene.alpha.run(ask.AttachRequested(scene.alpha.call(), agent("script", "alpha", **script)))
    scene.send("script")
    scene.helper.take()
    scene.helper.end(None, how)
    assert ([row.re for row in scene.inbox("script")], len(scene.alerts("failed"))) == ([None] * messages, 1)


def test_a_refused_claim_is_reported_only_if_no_copy_has_won_it():
    scene = Scene("alpha")
    rivals = [scene.helper, Model(scene.world, scene.alpha, "second"), Model(scene.world, scene.alpha, "third")]
    scene.alpha.send("helper", "second", sender="boss", claim="job")
    for rival in rivals[:2]:
        scene.alpha.ready(rival.queued()[0].msg_id, rival.name)
    assert ([row.reason for row in scene.alpha.outbox.values()], scene.inbox()) == (["", "claimed-by"], [])
    request = scene.send(to="third", claim="job")
    scene.alpha.ready(request, "third")
    assert [row.re for row in scene.inbox()] == [request]


def test_an_ended_request_gets_no_reminder():
    scene = Scene()
    scene.send("lead", remind_ms=30_000)
    scene.end()
    scene.boss.wait(40)
    assert scene.inbox("lead") == []


def test_each_member_of_a_broadcast_is_a_request_of_the_task():
    scene = Scene()
    task = scene.begin_task()
    scene.alpha.broadcast(sender="boss", wants_reply=True)
    scene.world.settle()
    scene.boss.end(b"Waiting.")
    scene.end()
    (waiting,) = scene.alpha.gateway.tasks_continued_by(scene.inbox()[0])
    assert waiting.row.msg_id == task


# --- many outcomes


@pytest.mark.parametrize("sender", ["boss", "human"])
def test_the_notices_of_a_batch_are_limited(sender):
    scene = Scene("alpha")
    for _ in range(3 * MAX_NOTICES):
        scene.send(sender)
    scene.fail()
    *listed, last = map(scene.text, scene.inbox(sender))
    assert (len(listed), len(scene.alerts("failed"))) == (MAX_NOTICES, 1)
    assert ["inbox --sent" in text for text in (listed[-1], last)] == [False, True]


def test_failures_that_trickle_in_wake_a_model_less_and_less_often():
    scene, turns = Scene("alpha"), 0
    requests = [scene.send(expires_in_ms=1_000 * second) for second in range(1, 61)]
    for _ in requests:
        scene.alpha.deliveries.clear()
        scene.boss.wait(1)
        while any(type(action) is do.Reserve and action.row.gid == scene.boss.gid for action in scene.alpha.deliveries):
            scene.alpha.deliveries.clear()
            scene.boss.take()
            scene.boss.end(b"Noted.")
            turns += 1
    told = {row.re for row in scene.alpha.ledger.values() if row.gid == scene.boss.gid and row.state == "injected"}
    assert (told, scene.alpha.gateway.open_request_count(scene.boss.gid)) == (set(requests), 0)
    assert turns <= BATCH + 6


# --- loops


@pytest.mark.parametrize("in_task", [False, True])
@pytest.mark.parametrize("way", ["direct", "pool", "never delivered"])
def test_a_model_that_resends_after_every_failure_is_held(way, in_task):
    scene, rounds = Scene(), 0
    members = [scene.helper, Model(scene.world, scene.beta, "second"), Model(scene.world, scene.alpha, "third")]

    def resend():
        if way == "never delivered":
            scene.send(expires_in_ms=1)
            scene.boss.end(b"Sent.")
            return scene.boss.wait(0.001)
        scene.alpha.send(
            *(["helper", "second", "third"] if way == "pool" else [scene.to]), sender="boss", any=way == "pool"
        )
        scene.boss.end(b"Sent.")
        while not (member := next((member for member in members if member.queued()), None)):
            scene.boss.wait(10)
        member.take()
        return member.end(None, "error")

    if in_task:
        scene.begin_task()
    while not any(row.held for row in scene.inbox()):
        if rounds:
            scene.boss.take()
        scene.boss.wait(3)
        resend()
        rounds += 1
        assert rounds <= LoopLimits().budget // 2 + 1
    assert (rounds > LoopLimits().budget // 2, len(scene.alerts("loop"))) == (True, 1)
    resume = ask.PauseRequested(
        call=scene.alpha.call(), sender=scene.alpha.gid("human"), host=scene.alpha.name, target=scene.boss.gid,
        on=False, msg_id=scene.alpha.new_id(), trace_id=TRACE,
    )  # fmt: skip
    scene.alpha.run(resume)
    scene.boss.take()
    resend()
    assert [row.held for row in scene.inbox()] == [""]


def test_wake_ups_are_neither_repeats_nor_rate_limited():
    scene = Scene()
    task = scene.begin_task()
    for number in range(LoopLimits().budget + 1):
        scene.boss.start(str(number))
        scene.boss.end(b"Started.")
        scene.boss.run(ev.WorkEnded(scene.boss.gid, str(number)))
        scene.boss.wait(RESUME_S)
        assert [(row.subject, row.held) for row in scene.inbox()] == [(WAKE_UP, "")]
        scene.boss.take()
    scene.boss.end(b"42")
    assert (outcome_of(scene.beta.sent(task)), scene.alerts("loop")) == (Outcome.ANSWERED, [])


@pytest.mark.parametrize("output", [b"done", None], ids=["replies", "failures"])
def test_the_results_of_a_pools_batch_are_not_a_loop(output):
    scene = Scene("alpha")
    for _ in [scene.send(any=True) for _ in range(LoopLimits().budget + 5)]:
        while not scene.helper.queued():
            scene.boss.wait(20)
        scene.world.clock.advance(2)
        scene.helper.take()
        scene.helper.end(output, "done" if output else "error")
        if not scene.alpha.gateway.components.inbox.gate.check(scene.inbox()[0], scene.world.clock.now):
            scene.boss.take()
            scene.boss.end(b"Noted.")
        assert scene.alerts("loop") == []
