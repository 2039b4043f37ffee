"""Pool members that hold several tasks, and report on them in batches."""

import msgspec
import pytest

from fleettrio.core.inbound.pull import LEASE_S
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.outcome import outcome_of
from fleettrio.core.outbound.resting import MAX_FAILURES
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import World, agent
from tests.support.core.pauses import set_paused

on_either_host = pytest.mark.parametrize("host", ["alpha", "beta"])


class Worker:
    """One connection of a pull agent with the role `pool`."""

    def __init__(self, world, host, name, room):
        self.world, self.host, self.name, self.room = world, host, name, room
        self.gid, self.session = host.gid(name), name

    def work(self, done=(), failed=(), returned=(), limit=0, body=b"done"):
        """Make one call, and return the ids that it fetches. Its warnings or its error are in `result`."""
        host, call, pull = self.host, self.host.call(), self.host.call()
        results = [ask.WorkResult(host.row(task, self.name), host.new_id(), body) for task in done]
        results += [ask.WorkResult(host.row(task, self.name), host.new_id(), b"", "no luck") for task in failed]
        self.actions = host.run(
            ask.WorkReported(call, self.session, self.gid, self.room, tuple(results), tuple(returned)),
            *([ask.PullRequested(pull, self.session, self.gid, limit, False)] if limit else []),
        )
        self.result = host.results[call]
        return [msg_id for msg_id, _ in host.results[pull].keys] if limit else []

    def fetch(self):
        self.world.settle()
        return self.work(limit=64)

    def hang_up(self):
        self.host.run(ask.CallEnded(None, self.session, gone=True, hung_up=True))

    def states(self, tasks):
        return [self.host.state(task, self.name) for task in tasks]


class Pool:
    """The operator on alpha sends the tasks."""

    def __init__(self, host="beta", **rooms):
        self.world = World("alpha", "beta")
        self.alpha, self.beta = self.world.hosts
        self.world.open()
        self.workers = [self.join(name, room, host) for name, room in rooms.items()]

    def join(self, name, room, host="beta"):
        host = getattr(self, host)
        host.run(ask.AttachRequested(host.call(), agent(name, host.name, takes="pull", transport="pull", role="pool")))
        worker = Worker(self.world, host, name, room)
        worker.fetch()
        self.wait(2)
        return worker

    def wait(self, seconds, step=1):
        for _ in range(0, int(seconds), step):
            self.world.clock.advance(step)
            for host in self.world.hosts:
                host.expire()
                host.run(ev.HeartbeatDue())
            self.world.settle()

    def send(self, count, **fields):
        tasks = [self.alpha.send("role:pool", any=True, **fields) for _ in range(count)]
        self.world.settle()
        return tasks

    def shares(self, tasks, *workers):
        return [sum(self.alpha.sent(task).gid == worker.gid for task in tasks) for worker in workers or self.workers]

    def outcomes(self, tasks):
        self.world.settle()
        rows = map(self.alpha.sent, tasks)
        return [f"{outcome_of(row)}({row.reason})" if row.reason else str(outcome_of(row)) for row in rows]

    def recover(self, host):
        host.store_broken = False
        host.run(ev.SessionClosed(host.epoch, "store"), ev.StoreRecovered())
        host.open()
        self.world.settle()


def holding(count, host="beta", **fields):
    """Return a pool whose only worker has fetched `count` tasks."""
    pool = Pool(host, first=8)
    tasks = pool.send(count, **fields)
    assert pool.workers[0].fetch() == tasks
    return pool, pool.workers[0], tasks


# --- room


@on_either_host
@pytest.mark.parametrize(("count", "shares"), [(6, [3, 3]), (10, [6, 4]), (20, [8, 4])])
def test_members_get_equal_shares_up_to_their_room(host, count, shares):
    pool = Pool(host, first=8, second=4)
    assert pool.shares(pool.send(count)) == shares


@on_either_host
@pytest.mark.parametrize("end", ["finish", "hang up"])
def test_busy_worker_is_listed_as_working_and_still_gets_tasks(host, end):
    pool, worker, tasks = holding(2, host)
    other = pool.beta if host == "alpha" else pool.alpha

    def statuses():
        pool.wait(3)
        return {worker.host.gateway.roster.find(worker.gid).listed_status, other.gateway.roster.find(worker.gid).status}

    assert statuses() == {"working"}
    later = pool.send(7)
    assert worker.fetch() == later[:6]
    worker.work(done=tasks + later[:6]) if end == "finish" else worker.hang_up()
    assert statuses() == {"idle"}


def test_short_task_is_not_announced():
    pool, worker, tasks = holding(2)
    revision = pool.beta.gateway.roster.rev
    worker.work(done=tasks)
    pool.wait(3)
    assert pool.beta.gateway.roster.rev == revision


def test_only_a_workers_largest_room_so_far_is_announced_at_once():
    pool = Pool(first=1)
    (worker,) = pool.workers
    tasks = pool.send(20)
    known = []
    for worker.room in (8, 1, 4, 16):
        worker.work()
        pool.world.settle()
        known.append((pool.alpha.gateway.roster.find(worker.gid).room, *pool.shares(tasks)))
    assert known == [(8, 8), (8, 8), (8, 8), (16, 16)]


def test_each_result_frees_one_place():
    pool, worker, tasks = holding(8)
    later = pool.send(5)
    worker.work(done=tasks[:2], failed=tasks[2:3])
    pool.wait(1)
    assert worker.fetch() == later[:3]


def test_room_is_the_sum_over_the_connected_workers_and_does_not_outlast_a_restart():
    pool = Pool(first=8)
    (first,) = pool.workers
    other = Worker(pool.world, pool.beta, "first", 3)
    other.session = "other"

    def room():
        pool.wait(2)
        return pool.alpha.gateway.roster.find(first.gid).room

    other.work()
    assert room() == 11
    first.hang_up()
    assert room() == 3
    pool.beta.run(ev.StoreRecovered())  # this stores every agent
    pool.beta.start()
    pool.beta.open()
    assert room() == 0


@on_either_host
def test_member_whose_room_falls_to_0_gets_no_more_until_it_has_none(host):
    pool, worker, tasks = holding(3, host)
    worker.room = 0
    worker.work(done=tasks[:2])
    pool.wait(2)
    later = pool.send(3)
    assert pool.shares(later) == [0]
    worker.work(done=tasks[2:])
    pool.wait(1)
    assert pool.shares(later) == [1]


def test_suspect_gets_one_task_until_it_has_answered():
    pool, worker, tasks = holding(MAX_FAILURES)
    worker.work(failed=tasks)
    pool.wait(1)
    later = pool.send(5)
    assert worker.fetch() == later[:1]
    worker.work(done=later[:1])
    assert worker.fetch() == later[1:]


@on_either_host
def test_failures_between_answers_are_not_in_a_row_although_they_are_reported_together(host):
    pool, worker, tasks = holding(2 * MAX_FAILURES, host)
    worker.work(done=tasks[1::2], failed=tasks[::2])
    pool.wait(1)
    assert pool.shares(pool.send(5)) == [5]


@on_either_host
def test_paused_worker_finishes_what_it_has_and_fetches_nothing_until_it_is_resumed(host):
    pool, worker, tasks = holding(2, host)
    set_paused(worker.host, worker.gid)
    assert worker.work(done=tasks[:1], returned=tasks[1:], limit=8) == []
    pool.wait(2)
    later = pool.send(2)
    assert worker.fetch() == []
    set_paused(worker.host, worker.gid, on=False)
    pool.wait(3)
    assert (pool.outcomes(tasks[:1]), worker.fetch()) == (["answered"], tasks[1:] + later)


def test_push_agent_cannot_be_a_worker():
    pool = Pool()
    worker = Worker(pool.world, pool.beta, "worker", 8)
    worker.work()
    assert (worker.result.reason, pool.beta.gateway.roster.find(worker.gid).room) == ("usage", 0)


# --- taking over


@on_either_host
def test_idle_member_takes_over_half_of_the_waiting_tasks(host):
    pool = Pool(host, first=8)
    tasks = pool.send(8)
    second = pool.join("second", 8, host)
    pool.wait(4)
    assert pool.shares(tasks, pool.workers[0], second) == [4, 4]


@on_either_host
def test_busy_member_takes_over_all_that_a_stopped_one_has_returned(host):
    pool, first, tasks = holding(6, host)
    first.room = 0
    first.work(returned=tasks[1:])
    second = pool.join("second", 8, host)
    pool.send(1)
    pool.wait(4)
    assert (pool.shares(tasks, first, second), first.states(tasks[:1])) == ([1, 5], ["offered"])


@on_either_host
@pytest.mark.parametrize("event", ["slows down", "dies"])
def test_member_with_one_place_never_idles_while_tasks_exceed_another_members_room(host, event):
    pool = Pool(host, first=8)
    (first,) = pool.workers
    tasks = pool.send(8)
    first.room = 1
    first.work(limit=1)
    if event == "dies":
        first.hang_up()
    second = pool.join("second", 1, host)
    pool.wait(5)
    while fetched := second.fetch():
        second.work(done=fetched)
    assert pool.outcomes(tasks).count("answered") >= 6
    pool.wait(3)
    assert pool.shares(tasks, first, second) == [1, 7]


def test_one_recall_names_all_the_tasks():
    pool = Pool(first=8)
    tasks, kinds, route = pool.send(8), [], pool.world.route
    pool.world.route = lambda sender, publish: (kinds.append(publish.envelope.kind), route(sender, publish))
    second = pool.join("second", 8)
    pool.wait(4)
    assert (kinds.count(Kind.RECALL), pool.shares(tasks, second)) == (1, [4])


@on_either_host
def test_fetched_task_moves_only_once_it_is_returned(host):
    pool, first, tasks = holding(2, host)
    second = pool.join("second", 8, host)
    pool.wait(5)
    assert second.fetch() == []
    first.work(returned=tasks)
    pool.wait(3)
    assert second.fetch() == tasks[:1]


# --- returned tasks


def test_returned_task_is_offered_again_as_unseen():
    pool, worker, tasks = holding(2)
    worker.work(returned=tasks[1:])
    assert (worker.fetch(), pool.beta.row(tasks[1], "first").repeat) == (tasks[1:], False)


def test_task_of_another_connection_cannot_be_returned():
    _, worker, tasks = holding(1)
    worker.session = "other"
    worker.work(returned=tasks)
    assert worker.states(tasks) == ["offered"]


@on_either_host
def test_cancellation_takes_effect_if_the_task_is_returned(host):
    pool, worker, tasks = holding(2, host)
    for task in tasks:
        pool.alpha.cancel(task)
    pool.world.settle()
    worker.work(done=tasks[:1], returned=tasks[1:])
    assert pool.outcomes(tasks) == ["answered", "cancelled"]


@on_either_host
def test_task_that_an_earlier_connection_had_is_never_recalled(host):
    pool, worker, tasks = holding(1, host)
    worker.hang_up()
    assert worker.fetch() == tasks
    pool.alpha.cancel(tasks[0])
    pool.world.settle()
    worker.work(returned=tasks)
    assert pool.outcomes(tasks) == ["unconfirmed(offered)"]


# --- leases


def test_lease_is_renewed_until_the_worker_disconnects():
    pool, worker, tasks = holding(2)
    pool.beta.wait(3 * LEASE_S)
    assert worker.states(tasks) == ["offered"] * 2
    worker.hang_up()
    rows = [pool.beta.row(task, "first") for task in tasks]
    assert [(row.state, row.repeat, row.disconnects) for row in rows] == [("waiting", True, 1), ("waiting", True, 0)]


def test_lease_of_a_cancelled_or_expired_task_ends_and_a_reply_still_counts():
    pool = Pool(first=8)
    (worker,), tasks = pool.workers, [*pool.send(2), *pool.send(1, expires_in_ms=60_000)]
    worker.fetch()
    pool.alpha.cancel(tasks[1])
    pool.wait(LEASE_S + 10, step=10)
    assert worker.states(tasks) == ["offered", "unconfirmed(offered)", "unconfirmed(offered)"]
    worker.work(done=tasks)
    assert pool.outcomes(tasks) == ["answered"] * 3


def test_lease_of_another_client_of_the_same_agent_is_not_renewed():
    pool = Pool(first=8)
    tasks = pool.send(1)
    pool.beta.pull("first", "other")
    pool.beta.wait(LEASE_S + 1)
    assert pool.workers[0].states(tasks) == ["waiting"]


# --- results


def test_wait_finds_an_earlier_reply_without_reading_the_others(monkeypatch):
    pool, worker, tasks = holding(3)
    worker.work(done=tasks)
    pool.world.settle()
    queue = pool.alpha.gateway.ledger.queue(pool.alpha.gid("human"))
    _, reply, _ = queue
    further = msgspec.structs.replace(reply, msg_id=pool.beta.new_id(), seq=reply.seq + 9)
    sent = [(tasks[1], worker.gid)]
    queue.add(further)
    assert queue.replies_to(sent) == [reply.key, further.key]
    queue.remove(reply)
    assert queue.replies_to(sent) == [further.key]
    monkeypatch.setattr(queue, "in_order", None)
    call = pool.alpha.await_answer(tasks[0])
    assert len(pool.alpha.results[call].answers) == 1


def test_replies_that_were_never_published_are_sent_after_a_restart():
    pool, worker, tasks = holding(3)
    worker.work(done=tasks)
    pool.beta.pop_publishes()
    pool.beta.start()
    pool.beta.open()
    assert (worker.states(tasks), pool.outcomes(tasks)) == (["drained"] * 3, ["answered"] * 3)


@on_either_host
@pytest.mark.parametrize("size", [0, 2**21], ids=["empty", "oversize"])
def test_reply_that_cannot_be_sent_fails_its_task(host, size):
    pool, worker, tasks = holding(1, host)
    worker.work(done=tasks, body=b"x" * size)
    assert (len(worker.result), pool.outcomes(tasks)) == (1, ["ended(worker-failed)"])


def test_reply_to_a_revoked_host_fails_its_task():
    pool, worker, tasks = holding(1)
    fleet = pool.world.fleet
    pool.beta.trust(msgspec.structs.replace(fleet, rev=fleet.rev + 1, revoked=fleet.revoked | {("alpha", 1)}))
    worker.work(done=tasks)
    assert (len(worker.result), pool.beta.row(tasks[0], "first").reason) == (1, "worker-failed")


@on_either_host
def test_failure_ends_the_wait_of_its_sender(host):
    pool, worker, tasks = holding(1, host)
    call = pool.alpha.await_answer(tasks[0])
    worker.work(failed=tasks)
    pool.world.settle()
    assert [row.reason for row in pool.alpha.results[call].rows] == ["worker-failed"]


@on_either_host
def test_failed_task_with_attempts_goes_to_another_member(host):
    pool, first, tasks = holding(2, host, attempts=2)
    second = pool.join("second", 8, host)
    first.work(done=tasks[:1], failed=tasks[1:])
    pool.wait(1)
    second.work(done=second.fetch())
    assert (pool.shares(tasks, first, second), pool.outcomes(tasks)) == ([1, 1], ["answered"] * 2)


@on_either_host
def test_removal_of_the_agent_leaves_its_tasks_in_doubt_and_refuses_their_results(host):
    pool, worker, tasks = holding(2, host)
    worker.host.run(ask.DetachRequested(worker.host.call(), worker.gid, forget=True))
    worker.work(done=tasks)
    assert (worker.result.reason, pool.outcomes(tasks)) == ("usage", ["unconfirmed(offered)"] * 2)


# --- store failures


@on_either_host
def test_call_that_could_not_be_stored_changes_nothing_and_can_be_repeated(host):
    pool, worker, tasks = holding(3, host)
    report = {"done": tasks[:1], "failed": tasks[1:2], "returned": tasks[2:]}
    worker.host.store_broken = True
    worker.work(**report)
    assert (worker.result.reason, worker.states(tasks)) == ("store", ["offered"] * 3)
    pool.recover(worker.host)
    assert not any(row.re for row in pool.alpha.ledger.values())
    worker.work(**report)
    assert pool.outcomes(tasks[:2]) == ["answered", "ended(worker-failed)"]
    assert sum(row.re == tasks[0] for row in pool.alpha.ledger.values()) == 1
    assert (worker.fetch(), worker.host.row(tasks[2], "first").repeat) == (tasks[2:], False)


def test_lost_task_ends_although_its_deadline_passed_while_the_store_was_failing():
    pool = Pool(first=8)
    alpha = pool.alpha
    task = alpha.send("role:pool", any=True)
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.store_broken = True
    alpha.run(ev.SessionClosed(alpha.epoch, "store"))
    pool.world.clock.advance((alpha.sent(task).expires_at - alpha.sent(task).ts) / 1000 + 60)
    alpha.expire()
    pool.recover(alpha)
    pool.wait(120, step=5)
    assert pool.outcomes([task]) == ["expired"]


def test_lease_is_still_renewed_after_another_change_to_its_task_was_rolled_back():
    pool, worker, tasks = holding(1)
    row = pool.beta.row(tasks[0], "first")
    pool.beta.run(ev.StoreFailed("full", (do.RecordInbox(msgspec.structs.replace(row, notified=True), row),), ()))
    pool.recover(pool.beta)
    pool.beta.wait(LEASE_S + 1)
    assert worker.states(tasks) == ["offered"]


def test_removal_ends_only_the_removed_agents_pending_fetch():
    pool = Pool(gone=1, kept=1)
    host, calls = pool.beta, [pool.beta.call() for _ in pool.workers]
    for call, worker in zip(calls, pool.workers, strict=True):
        host.run(ask.PullRequested(call, worker.session, worker.gid, 1, True))
    host.run(ask.DetachRequested(host.call(), host.gid("gone"), forget=True))
    assert (host.results[calls[0]].reason, calls[1] in host.results) == ("no-identity", False)
