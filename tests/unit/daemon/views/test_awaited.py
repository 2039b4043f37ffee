"""The wait reasons of a sent task, from the rows of a real core."""

import pytest

from fleettrio.client.results import wait_error
from fleettrio.client.tracker import Tracker
from fleettrio.core.model import events as ev
from fleettrio.core.model.endings import STILL_RUNNING
from fleettrio.core.model.work_kinds import COMMAND
from fleettrio.core.tasks.waiting import MAX_REMINDERS, REMIND_S
from fleettrio.daemon.views.awaited import Awaited
from fleettrio.errors import FAILED, UNKNOWN
from fleettrio.schema import Waited
from tests.support.core.builders import pair
from tests.support.core.models import Model
from tests.support.core.views import view


class Scene:
    """alpha's operator waits for a task that it has sent to a model on beta."""

    def __init__(self):
        self.world, self.alpha, self.beta = pair()
        self.worker = Model(self.world, self.beta, "worker")
        self.task = self.alpha.send("worker@beta")
        self.world.settle()
        self.tracker = Tracker("answer", [self.view()])

    def view(self):
        awaited = Awaited(self.alpha.gateway, self.world.clock.now)
        return awaited.view(view(self.alpha, self.task), self.alpha.sent(self.task), tools=False)

    def news(self):
        """Return the reason and the new progress of each change."""
        self.tracker.update(self.view())
        return [(change.view.wait_reason, change.progress) for change in self.tracker.changes()]

    def show(self, status):
        self.worker.run(ev.AgentSeen(self.worker.gid, status, True))
        self.worker.wait(2)

    def error(self):
        self.tracker.add_waited(Waited(True, [self.view()], [], 0, finished=[0]))
        return wait_error(self.tracker, "")


@pytest.mark.parametrize("is_delivered", [False, True])
def test_a_dialog_and_its_end_are_reported_once(is_delivered):
    scene = Scene()
    if is_delivered:
        scene.worker.take()
    scene.show("working")
    assert scene.news() == []
    scene.show("blocked")
    assert scene.news() == [("blocked", "")]
    scene.worker.wait(10)
    assert scene.news() == []
    scene.show("working")
    assert (scene.news(), scene.news()) == ([("", "")], [])


def test_an_offline_host_outdates_the_status_of_its_agent():
    scene = Scene()
    scene.worker.take()
    scene.show("blocked")
    blocked = scene.view()
    scene.beta.run(ev.Leaving())
    scene.world.settle()
    assert (scene.news(), blocked.sentence in scene.view().sentence) == ([("offline", "")], False)
    scene.alpha.run(ev.SessionClosed(1, "lost"))
    assert scene.news() == [("no-broker", "")]


def test_a_pool_without_an_online_member():
    scene = Scene()
    scene.worker.take()
    scene.show("working")
    scene.task = scene.alpha.send("worker@beta", any=True)
    assert (scene.view().state, scene.view().wait_reason) == ("queued", "")
    scene.beta.run(ev.Leaving())
    scene.world.settle()
    assert scene.view().wait_reason == "no-member"


@pytest.mark.parametrize("size", [1, 1_500])
def test_each_piece_of_progress_is_reported_once(size):
    scene = Scene()
    scene.worker.take()
    scene.worker.start("0")
    for turn in range(5):
        text = f"step {turn}\n" + "".join(chr(0x4E00 + turn * size + each) for each in range(size))
        scene.worker.end(text.encode())
        assert (scene.news(), scene.news()) == ([("pending-work", text)], [])
        scene.worker.notified(str(turn))
        scene.worker.start(str(turn + 1))
    scene.worker.run(ev.WorkEnded(scene.worker.gid, "5", scene.worker.turn))
    scene.worker.end(b"done")
    assert (bool(scene.view().answered_by), scene.news()) == (True, [])


def test_a_task_that_is_still_running_fails_with_its_progress():
    scene = Scene()
    scene.worker.take()
    scene.worker.start("server", COMMAND)
    scene.worker.end(b"Serving.")
    for seconds in (1, *(REMIND_S * 2**number + 1 for number in range(MAX_REMINDERS))):
        scene.worker.wait(seconds)
        scene.worker.take()
        scene.worker.end(b"Serving.")
    error = scene.error()
    assert (error.exit_code, error.reason, error.progress) == (FAILED, STILL_RUNNING, "Serving.")
    assert scene.news() == [("", "Serving.")]


def test_an_unconfirmed_task_is_reported_and_then_ends():
    scene = Scene()
    scene.beta.ready(scene.task, "worker")
    scene.worker.run(ev.Injected(scene.worker.gid, scene.task, "unconfirmed", "tmux"))
    assert scene.news() == [("unconfirmed", "")]
    scene.show("idle")
    scene.worker.wait(20)
    assert (scene.view().wait_reason, scene.error().exit_code) == ("", UNKNOWN)
