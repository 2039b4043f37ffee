"""What the sender of a task sees while its recipient is unavailable."""

import msgspec
import pytest

from fleettrio.client.tracker import Tracker
from fleettrio.core.model import events as ev
from fleettrio.core.model.actions import StoreMessage
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.core.model.outage import LOGIN, USAGE_LIMIT, Outage
from fleettrio.core.model.requests import PauseRequested
from fleettrio.core.tasks.availability import FIRST_WAIT_S, RESET_MARGIN_S
from fleettrio.core.tasks.waiting import REMIND_S
from fleettrio.daemon.views.awaited import Awaited
from fleettrio.daemon.views.messages import sent_view
from fleettrio.daemon.views.outages import unavailable_view
from fleettrio.daemon.views.times import dated
from tests.support.core.builders import pair
from tests.support.core.models import Model


class Scene:
    """A model on beta works on a task, and the operator of `sender` waits."""

    def __init__(self, sender="alpha"):
        self.world, alpha, self.beta = pair()
        self.sender = alpha if sender == "alpha" else self.beta
        self.worker = Model(self.world, self.beta, "worker")
        self.send()
        self.worker.take()

    def send(self, *others, **fields):
        self.task = self.sender.send("worker@beta", *others, sender="human", **fields)
        self.world.settle()
        self.tracker = Tracker("answer", [self.view()])

    def view(self, *, tools=False):
        gateway, now, row = self.sender.gateway, self.world.clock.now, self.sender.sent(self.task)
        return Awaited(gateway, now).view(sent_view(row, gateway, now.wall, tools=tools), row, tools=tools)

    def news(self):
        self.worker.wait(2)
        self.tracker.update(self.view())
        return [change.view.wait_reason for change in self.tracker.changes(with_queued=True)]

    def reset(self, model=None):
        return dated((model or self.worker).entity.unavailable.until, self.world.clock.now.wall)


@pytest.fixture(params=["alpha", "beta"], ids=["remote", "local"])
def scene(request):
    return Scene(request.param)


@pytest.mark.parametrize("is_queued", [False, True])
def test_a_waiter_hears_of_each_reset_time_once(scene, is_queued):
    scene.worker.fail(USAGE_LIMIT, 60)
    if is_queued:
        scene.send()
    assert (scene.news(), scene.news()) == (["unavailable"], [])
    for text in (scene.view().sentence, scene.view().detail, scene.view(tools=True).sentence):
        assert USAGE_LIMIT in text
        assert scene.reset() in text
    assert "fleettrio" not in scene.view(tools=True).sentence
    assert "peek" not in scene.view().sentence
    scene.worker.wait(60 + RESET_MARGIN_S)
    scene.worker.take(scene.worker.queued()[-1])
    scene.worker.fail(USAGE_LIMIT, 600)
    assert (scene.news(), scene.news()) == (["unavailable"], [])


def test_probes_are_no_news_and_a_pause_is(scene):
    scene.worker.fail(LOGIN)
    scene.send()
    assert scene.news() == ["unavailable"]
    assert "fleettrio resume worker@beta" in scene.view().sentence
    scene.worker.wait(FIRST_WAIT_S)
    scene.worker.take(scene.worker.queued()[-1])
    assert scene.news() == []
    scene.worker.end(None, "error", Outage(LOGIN, "other words"))
    assert scene.news() == []
    beta = scene.beta
    target = {"sender": beta.gateway.settings.me.human, "host": beta.name, "target": scene.worker.gid}
    beta.run(PauseRequested(call=beta.call(), **target, on=True, msg_id=beta.new_id(), trace_id=scene.view().trace_id))
    assert scene.news() == ["paused"]


def test_a_pause_is_the_cause_once_the_limit_is_reset(scene):
    scene.worker.fail(USAGE_LIMIT, 60)
    beta = scene.beta
    target = {"sender": beta.gateway.settings.me.human, "host": beta.name, "target": scene.worker.gid}
    beta.run(PauseRequested(call=beta.call(), **target, on=True, msg_id=beta.new_id(), trace_id=scene.view().trace_id))
    assert scene.news() == ["unavailable"]
    scene.worker.wait(60 + RESET_MARGIN_S)
    assert scene.news() == ["paused"]
    assert USAGE_LIMIT not in scene.view().sentence


def test_a_reset_time_that_has_passed_is_not_shown(scene):
    scene.worker.fail(USAGE_LIMIT, 60, resumes=True)
    scene.worker.wait(70)
    assert (scene.view().wait_reason, scene.view().detail) == ("unavailable", USAGE_LIMIT)


def test_a_withdrawn_task_has_its_reason_and_promises_no_reply(scene):
    scene.worker.fail(LOGIN)
    scene.worker.wait(2)
    view = scene.view()
    assert (view.state, view.reason, view.wait_reason) == ("ended", LOGIN, "")
    assert "later reply" not in view.sentence
    assert "`fleettrio resume worker@beta` on beta" in view.sentence


@pytest.mark.parametrize("how", ["interrupt", "typed"])
def test_the_receipt_of_an_earlier_release_gets_its_reason(how):
    scene = Scene()
    scene.worker.end(None, "interrupt")
    row = msgspec.structs.replace(scene.sender.sent(scene.task), reason="", detail=END_DETAILS[how])
    view = sent_view(row, scene.sender.gateway, scene.world.clock.now.wall)
    assert (view.reason, "later reply" in view.sentence) == ("no answer", how != "interrupt")


def test_a_pool_waits_for_the_earliest_reset_and_names_an_offline_host():
    scene = Scene()
    other = Model(scene.world, scene.beta, "other")
    scene.sender.send("other@beta")
    other.take()
    scene.worker.fail(USAGE_LIMIT, 3_000)
    scene.worker.wait(2)
    scene.send("other@beta", any=True)
    assert scene.view().wait_reason == ""
    other.fail(USAGE_LIMIT, 9_000)
    assert (scene.news(), scene.news()) == (["no-member"], [])
    view = scene.view()
    assert view.detail in view.sentence
    assert view.detail.index(scene.reset()) < view.detail.index("@") < view.detail.index(scene.reset(other))
    scene.beta.run(ev.Leaving())
    scene.world.settle()
    scene.tracker.update(scene.view())
    (change,) = scene.tracker.changes()
    assert "beta" in change.view.detail
    assert USAGE_LIMIT not in change.view.detail


@pytest.mark.parametrize("is_required", [False, True])
def test_presence_has_the_clients_text_unless_encryption_is_required(is_required):
    world, alpha, beta = pair()
    beta.requires_encryption = is_required
    beta.start()
    beta.open()
    worker = Model(world, beta, "worker")
    worker.fail(USAGE_LIMIT, 100)
    worker.wait(2)
    seen = unavailable_view(alpha.gateway.roster.find(worker.gid), alpha.gateway, world.clock.now.wall)
    own = worker.entity.unavailable
    assert own.text
    assert (seen.reason, seen.text, seen.until) == (own.reason, "" if is_required else own.text, own.until)


def test_a_delegating_model_is_not_told_to_answer_an_unavailable_one():
    world, alpha, beta = pair()
    lead, worker = Model(world, alpha, "boss"), Model(world, beta, "worker")
    alpha.send("boss")
    lead.take()
    lead.send("worker@beta")
    lead.end(b"Asked.")
    worker.take()
    worker.fail(USAGE_LIMIT, 9_000)
    texts, record = [], alpha._record
    alpha._record = lambda action: (isinstance(action, StoreMessage) and texts.append(action.body), record(action))
    lead.wait(REMIND_S + 1)
    (reminder,) = texts
    assert (USAGE_LIMIT.encode() in reminder, b"question" in reminder) == (True, False)
