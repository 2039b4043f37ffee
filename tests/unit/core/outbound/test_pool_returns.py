"""A task that did not arrive goes to any member that can take it, also an earlier one, and is delivered once."""

import msgspec
import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.rows import Source
from fleettrio.core.state.outcomes import Receipt
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import fleet_of
from tests.support.core.files import FileWorld, content_of, some_bytes
from tests.support.core.messages import failed
from tests.support.core.pools import ModelPool, run


def recalled_from_first(pool):
    """Send a task that `first` is too busy for, so that it moves to `second`, which is then removed."""
    task = pool.send()
    pool.first.run(ev.AgentSeen(pool.first.gid, "working", True))
    pool.wait(4)
    assert pool.holder(task) == "second"
    pool.second.run(ask.DetachRequested(pool.beta.call(), pool.second.gid, forget=True))
    return task


def record_messages(pool):
    """Return a list that collects all that alpha publishes, as beta would receive it."""
    messages, route = [], pool.world.route

    def recording(sender, publish):
        messages.extend([sender.signed(publish)] if sender is pool.alpha else [])
        route(sender, publish)

    pool.world.route = recording
    return messages


@pytest.mark.parametrize("host", ["alpha", "beta"])
@pytest.mark.parametrize("restarts", [False, True])
def test_task_returns_to_the_member_that_it_was_recalled_from(host, restarts):
    pool = ModelPool(f"first@{host}", "second@beta")
    task = recalled_from_first(pool)
    for each in pool.world.hosts if restarts else ():
        pool.restart(each)
    pool.first.run(ev.AgentSeen(pool.first.gid, "idle", True))
    pool.wait(3)
    run(pool.first)
    assert (pool.outcome(task), pool.attempts(task)) == ("answered", [])


@pytest.mark.parametrize("restarts", [False, True])
def test_replayed_copies_and_recalls_deliver_nothing(restarts):
    pool = ModelPool("first@beta", "second@beta")
    messages = record_messages(pool)
    task = pool.send()
    pool.wait(120, step=2)  # neither takes it, so each has had it recalled
    holder = pool.members[pool.holder(task)]
    run(holder)
    if restarts:
        pool.restart(pool.beta)
    replayed = [each for each in messages if each.envelope.kind in (Kind.SEND, Kind.RECALL)]
    assert sum(each.envelope.kind == Kind.SEND for each in replayed) > 3
    for each in [*replayed, *reversed(replayed)]:
        pool.beta.receive(each)
    pool.wait(2)
    assert (pool.first.queued(), pool.second.queued(), pool.results()) == ([], [], [b"done"])


def test_returning_copy_that_its_recall_overtakes_is_never_delivered():
    pool = ModelPool("first@beta", "second@beta")
    messages = record_messages(pool)
    task = recalled_from_first(pool)
    pool.beta.run(ev.AgentSeen(pool.first.gid, "idle", True))
    pool.beta.wait(1)
    for publish in pool.beta.pop_publishes():
        pool.world.route(pool.beta, publish)
    (publish,) = [each for each in pool.alpha.pop_publishes() if each.envelope.kind == Kind.SEND]
    pool.alpha.write_publish(publish)
    pool.alpha.settle_publish(publish)
    earlier_recall = next(each for each in messages if each.envelope.kind == Kind.RECALL)
    pool.alpha.cancel(task)
    pool.world.settle()
    pool.beta.receive(earlier_recall)
    pool.beta.receive(pool.alpha.signed(publish))
    assert (pool.outcome(task), pool.first.queued()) == ("cancelled", [])


def file_task(world, data, **fields):
    alpha = world.hosts[0]
    task = alpha.send("other@beta", "other@gamma", sender="lead", any=True, files=alpha.attach(data), **fields)
    world.settle()
    return task


@pytest.mark.parametrize(("full", "result"), [(1, "held"), (2, "failed(files-quota)")])
def test_task_goes_to_a_member_that_has_room_for_its_files(tmp_path, full, result):
    world, data = FileWorld(tmp_path), some_bytes(5_000)
    alpha, _, gamma = world.hosts
    for host in world.hosts[1 : 1 + full]:
        host.file_limits = msgspec.structs.replace(host.file_limits, store_bytes=1_000)
        host.start()
        host.open()
    world.pass_time(10)
    task = file_task(world, data)
    world.pass_time(1)
    assert (alpha.sent(task).to_host, alpha.sent_state(task)) == ("gamma", result)
    assert full == 2 or gamma.file("alpha", data) == data


def test_refused_task_does_not_wait_for_a_revoked_member(tmp_path):
    world = FileWorld(tmp_path)
    alpha, beta, _ = world.hosts
    beta.file_limits = msgspec.structs.replace(beta.file_limits, store_bytes=1_000)
    beta.start()
    beta.open()
    world.pass_time(10)
    alpha.trust(fleet_of(("alpha", "beta", "gamma"), revoked=["gamma"], rev=2))
    task = file_task(world, some_bytes(5_000))
    world.pass_time(1)
    assert alpha.sent_state(task) == "failed(files-quota)"


def test_refusal_just_after_the_senders_start_keeps_its_reason(tmp_path):
    world = FileWorld(tmp_path)
    for host in world.hosts[1:]:
        host.file_limits = msgspec.structs.replace(host.file_limits, store_bytes=1_000)
        host.start()
        host.open()
    task = file_task(world, some_bytes(5_000))
    world.pass_time(2)
    assert world.hosts[0].sent(task).is_queued
    world.pass_time(12)
    assert world.hosts[0].sent_state(task) == "failed(files-quota)"


def test_files_go_along_to_the_next_attempt(tmp_path):
    world, data = FileWorld(tmp_path), some_bytes(5_000)
    alpha, beta, gamma = world.hosts
    task = file_task(world, data, attempts=2)
    beta.drain("other")
    world.pass_time(1)
    assert ("alpha", content_of(data)) in alpha.gateway.files_in_use()
    beta.run(ask.FailureReported(beta.call(), beta.row(task, "other"), "no good"))
    world.pass_time(2)
    assert (gamma.drain("other"), gamma.file("alpha", data)) == ([task], data)


def test_a_late_failure_keeps_the_refusal_of_the_last_member():
    pool = ModelPool("only@beta")
    pool.restart(pool.alpha)
    pool.world.route = lambda *_: None
    row = pool.alpha.sent(task := pool.send())
    pool.alpha.receive(failed(pool.beta, pool.alpha, *row.key, row.leaf, reason="refused: malformed at beta"))
    assert pool.holder(task) == "queued"
    pool.wait(12)
    assert pool.outcome(task) == "failed(refused: malformed at beta)"


@pytest.mark.parametrize(
    ("why", "by"), [("inbox-full", Source.REPORT), ("refused: undecryptable at beta", Source.PEER)]
)
def test_a_recall_does_not_turn_a_reported_failure_into_a_cancellation(why, by):
    pool = ModelPool("only@beta")
    pool.world.route = lambda *_: None
    task = pool.send()
    gateway = pool.alpha.gateway
    now = pool.world.clock.now
    for state, reason, source in (("failed", why, by), ("recalled", "", Source.PEER)):
        row = pool.alpha.sent(task)
        receipt = Receipt(*row.key, row.leaf, state, reason, "", "", now.wall)
        pool.alpha.perform(gateway.settle(gateway.outbox.apply_receipt(row, receipt, source, now), now))
    assert pool.outcome(task) == f"failed({why})"


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_files_are_served_during_a_withdrawal_but_not_after_a_cancellation(tmp_path, is_cancelled):
    world = FileWorld(tmp_path)
    alpha, beta, gamma = world.hosts
    world.lose_kind(Kind.CHUNK, Kind.RECALL)
    task = file_task(world, some_bytes(5_000))
    gamma.pull("other", wait=True)
    world.pass_time(10)
    assert alpha.sent(task).recalling
    if is_cancelled:
        alpha.cancel(task)
    world.lose_kind(Kind.RECALL)
    world.pass_time(90)
    assert beta.drain("other") == ([] if is_cancelled else [task])


def test_a_task_whose_withdrawal_overtook_a_failed_publish_can_return_to_its_member():
    pool = ModelPool("only@beta")
    alpha = pool.alpha
    task = alpha.send("only@beta", any=True)
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.wait(5)
    alpha.perform(alpha.gateway.components.outbound.recall([alpha.sent(task)], alpha.clock.now))
    for recall in alpha.pop_publishes():
        pool.world.route(alpha, recall)
    assert pool.beta.state(task, "only") == "recalled"
    alpha.settle_publish(publish, "nacked")
    pool.wait(60)
    assert pool.only.take().msg_id == task
