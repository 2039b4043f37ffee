"""A task waits for exactly the requests that exist, and a request is answered by a reply that was stored."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.requests import ReplyRequested
from fleettrio.core.tasks.tracker import GRACE_S
from fleettrio.core.tasks.waiting import RESUME_S
from fleettrio.ids import short_id
from tests.support.core.builders import pair
from tests.support.core.hook_delivery import HookClient
from tests.support.core.models import Model


class Scene:
    def __init__(self):
        self.world, self.alpha, self.beta = pair()
        self.worker, self.helper = (Model(self.world, self.beta, name) for name in ("worker", "helper"))
        self.task = self.alpha.send("worker@beta")
        self.worker.take()

    def repair(self):
        self.beta.store_broken = False
        self.beta.run(ev.StoreRecovered())
        self.beta.open()
        self.world.settle()


def test_a_request_that_could_not_be_stored_holds_no_task():
    scene = Scene()
    scene.beta.store_broken = True
    scene.worker.send("helper@beta")
    scene.repair()
    scene.worker.end(b"42")
    assert outcome_of(scene.alpha.sent(scene.task)) is Outcome.ANSWERED


def test_a_request_whose_cancellation_could_not_be_stored_still_holds_its_task():
    scene = Scene()
    request = scene.worker.send("helper@beta")
    scene.beta.store_broken = True
    scene.beta.cancel(request)
    scene.repair()
    scene.worker.end(b"Waiting.")
    scene.worker.wait(RESUME_S)
    assert (outcome_of(scene.alpha.sent(scene.task)), scene.worker.queued()) == (Outcome.DELIVERED, [])


def test_cancelling_an_earlier_request_too_late_does_not_make_it_the_running_tasks():
    scene = Scene()
    request = scene.worker.send("helper@beta")
    scene.helper.take()
    scene.worker.end(b"Waiting.")
    other = scene.alpha.send("worker@beta")
    scene.worker.take()
    scene.beta.cancel(request)
    scene.worker.end(b"42")
    assert outcome_of(scene.alpha.sent(other)) is Outcome.ANSWERED


def test_the_wake_up_names_a_request_whose_reply_may_not_have_reached_the_model():
    scene = Scene()
    worker, request = scene.worker, scene.worker.send("helper@beta")
    worker.end(b"Waiting.")
    scene.helper.take()
    scene.helper.end(b"6 x 7")
    scene.beta.run(ev.AgentReserved(worker.gid, worker.queued()[0].msg_id))
    scene.beta.start()
    worker.wait(RESUME_S)
    (notice,) = worker.queued()
    assert short_id(request).encode() in scene.beta.bodies[notice.key]


def request_during_the_write():
    """Return a stream agent that has made a request before its transport has reported the delivery of its task."""
    world, alpha, beta = pair()
    worker, helper = Model(world, beta, "worker", has_hooks=False), Model(world, beta, "helper")
    task = alpha.send("worker@beta")
    world.settle()
    beta.run(ev.AgentReserved(worker.gid, task))
    worker.send("helper@beta")
    return alpha, worker, helper, task


def test_a_request_that_was_made_during_the_write_holds_its_task_after_a_crash():
    alpha, worker, helper, task = request_during_the_write()
    worker.host.start()
    worker.host.open()
    assert worker.host.state(task, "worker") == "unconfirmed(crashed)"
    worker.run(ev.HookDeliveryObserved(worker.gid, (task,)))
    worker.end(b"Waiting.")
    assert outcome_of(alpha.sent(task)) is Outcome.DELIVERED
    helper.take()
    helper.end(b"6 x 7")
    worker.take()
    worker.end(b"42")
    assert outcome_of(alpha.sent(task)) is Outcome.ANSWERED


def test_a_request_that_was_made_during_a_write_of_nothing_holds_no_task():
    alpha, worker, _, task = request_during_the_write()
    worker.run(ev.Injected(worker.gid, task, "nothing-written", "stream"))
    worker.take()
    worker.end(b"42")
    assert outcome_of(alpha.sent(task)) is Outcome.ANSWERED


@pytest.mark.parametrize("fault", ["crash", "full disk"])
def test_a_stored_reply_answers_its_request_although_the_next_commit_was_lost(fault):
    scene = Scene()
    alpha, record = scene.alpha, scene.alpha._record
    alpha.start()  # the request has left memory, so it is marked in a commit of its own
    alpha.open()

    def record_until_the_reply(action):
        record(action)
        alpha.store_broken |= isinstance(action, do.StoreMessage)

    alpha._record = record_until_the_reply
    scene.worker.end(b"42")
    assert outcome_of(alpha.sent(scene.task)) is Outcome.DELIVERED
    alpha._record, alpha.store_broken = record, False
    alpha.start() if fault == "crash" else alpha.run(ev.StoreRecovered())
    assert outcome_of(alpha.sent(scene.task)) is Outcome.ANSWERED


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_a_task_stays_open_if_its_explicit_reply_could_not_be_stored(is_overtaken):
    """The turn can end before the core learns of the failure."""
    scene = Scene()
    worker, beta = scene.worker, scene.beta
    request = ReplyRequested(
        call=beta.call(), sender=worker.gid, original=beta.row(scene.task, "worker"), body=b"42", msg_id=beta.new_id()
    )
    beta.store_broken = True
    end = (ev.TurnEnded(worker.gid, b"Sent.", "done", (), worker.turn), ev.AgentSeen(worker.gid, "idle", True))
    beta.run(request, *end * is_overtaken)
    scene.repair()
    worker.wait(GRACE_S) if is_overtaken else worker.end(b"42")
    assert outcome_of(scene.alpha.sent(scene.task)) is (Outcome.ENDED if is_overtaken else Outcome.ANSWERED)


def test_an_explicit_reply_does_not_defer_the_end_of_its_task():
    """The failure of a deferred write is not rolled back, so the task would be closed in memory alone."""
    scene = Scene()
    beta = scene.beta
    row = beta.row(scene.task, "worker")
    actions = beta.run(ReplyRequested(call=beta.call(), sender=row.gid, original=row, body=b"42", msg_id=beta.new_id()))
    assert [action.may_wait for action in actions if isinstance(action, do.RecordInbox)] == [False]


def test_a_task_ends_if_the_reply_that_confirmed_its_delivery_could_not_be_stored():
    world, alpha, beta = pair()
    worker = Model(world, beta, "worker")
    HookClient(beta).rewake()
    task = alpha.send("worker@beta")
    world.settle()
    row = beta.row(task, "worker")
    assert row.state == "injecting"
    beta.store_broken = True
    beta.run(ReplyRequested(call=beta.call(), sender=worker.gid, original=row, body=b"42", msg_id=beta.new_id()))
    beta.store_broken = False
    beta.run(ev.SessionClosed(1, "store"), ev.StoreRecovered())
    beta.open()
    worker.run(ev.AgentSeen(worker.gid, "idle", True))
    worker.wait(GRACE_S)
    assert outcome_of(alpha.sent(task)) is Outcome.ENDED
