"""A task sent with `any` reaches exactly one free member of its pool."""

import msgspec
import pytest

from fleettrio.core.agents.listeners import LAPSE_S
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import WaitResult
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.rows import SentState
from fleettrio.core.outbound import pool
from fleettrio.core.outbound.handoffs import handoffs_of
from fleettrio.core.outbound.pool_members import HOLD_S
from fleettrio.ids import short_id
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import TRACE, Host, World, agent, fleet_of
from tests.support.core.following import withhold

LOST = ev.SessionClosed(1, "link lost")


class Pool:
    """Hosts alpha, the sender's, and beta, with agents in the role `worker`."""

    def __init__(self, *members: str, takes: str = "push") -> None:
        self.world = World("alpha", "beta")
        self.alpha, self.beta = self.world.hosts
        self.hosts: dict[str, Host] = {}
        self.world.open()
        for address in members:
            self.join(address, takes=takes)

    def join(self, address: str, takes: str = "push") -> None:
        name, _, host_name = address.partition("@")
        host = self.hosts[name] = self.alpha if host_name == "alpha" else self.beta
        host.run(ask.AttachRequested(host.call(), agent(name, host_name, role="worker", takes=takes)))
        self.wait(1)

    def wait(self, seconds: int) -> None:
        for _ in range(seconds):
            self.world.clock.advance(1)
            for host in self.world.hosts:
                if host.gateway.link.is_open:
                    host.run(ev.HeartbeatDue())
                host.expire()
            self.world.settle()

    def send(self, count: int = 1, to: str = "role:worker", **fields) -> list[str]:
        ids = [self.alpha.send(to, sender="lead", any=True, **fields) for _ in range(count)]
        self.world.settle()
        return ids

    def holder(self, task: str) -> str:
        """Return the member that the sender's only row for the task names, or else its state."""
        (row,) = [row for row in self.alpha.outbox.values() if row.msg_id == task]
        return next((name for name, host in self.hosts.items() if host.gid(name) == row.gid), str(row.state))

    def finish(self, task: str) -> None:
        name = self.holder(task)
        host = self.hosts[name]
        if host.entities[host.gid(name)].takes == "push":
            host.inject(task, name)
        else:
            host.drain(name)
        host.reply(task, name)
        host.run(ev.AgentSeen(host.gid(name), "idle"))
        self.world.settle()

    @property
    def result(self):
        return self.alpha.results[max(self.alpha.results)]


def test_each_member_has_one_task_at_a_time_and_the_rest_wait_in_order() -> None:
    fleet = Pool("near@alpha", "far@beta")
    tasks = fleet.send(4)
    assert list(map(fleet.holder, tasks)) == ["near", "far", "queued", "queued"]
    fleet.finish(tasks[1])
    fleet.finish(tasks[2])
    assert list(map(fleet.holder, tasks)) == ["near", "far", "far", "far"]
    assert not fleet.alpha.gateway.unreported_failures(fleet.alpha.gid("lead"))


def test_task_with_the_longest_lifetime_is_handed_out_after_the_clock_is_set_back() -> None:
    fleet = Pool("near@alpha")
    running, queued = fleet.send(2, expires_in_ms=14 * 86_400_000)
    fleet.world.clock.shift_wall(-5)
    fleet.finish(running)
    assert fleet.holder(queued) == "near"


def test_higher_priority_goes_first() -> None:
    fleet = Pool("far@beta")
    (running, ordinary), (urgent,) = fleet.send(2), fleet.send(priority=9)
    fleet.finish(running)
    assert (fleet.holder(ordinary), fleet.holder(urgent)) == ("queued", "far")


@pytest.mark.parametrize("member", ["near@alpha", "far@beta"])
def test_wait_follows_a_queued_task_to_its_member(member: str) -> None:
    fleet = Pool(member)
    first, second = fleet.send(2)
    call = fleet.alpha.await_answer(second, "lead")
    fleet.finish(first)
    assert call not in fleet.alpha.results
    fleet.finish(second)
    result = fleet.alpha.results[call]
    assert isinstance(result, WaitResult)
    assert (len(result.rows), len(result.answers)) == (1, 1)
    assert not fleet.alpha.jobs


def test_queue_survives_a_restart_and_serves_a_member_that_starts_later() -> None:
    fleet = Pool("far@beta")
    tasks = fleet.send(2)
    fleet.alpha.start()
    fleet.alpha.open()
    fleet.wait(2)
    assert list(map(fleet.holder, tasks)) == ["far", "queued"]
    fleet.join("late@beta")
    assert list(map(fleet.holder, tasks)) == ["far", "late"]


def test_task_waits_while_no_member_is_available_and_then_expires() -> None:
    fleet = Pool("far@beta")
    fleet.beta.run(ev.AgentSeen(fleet.beta.gid("far"), "away"))
    fleet.wait(2)
    (task,) = fleet.send(expires_in_ms=5_000)
    assert [row.state for row in fleet.result.rows] == ["queued"]
    fleet.wait(5)
    assert fleet.holder(task) == "expired"
    assert not fleet.alpha.jobs


@pytest.mark.parametrize("to", ["role:nobody", "lead"])
def test_pool_without_members_is_refused(to: str) -> None:
    fleet = Pool("far@beta")
    fleet.send(to=to)
    assert fleet.result.reason == "no-such-recipient"


def test_tasks_past_the_limit_are_refused(monkeypatch) -> None:
    monkeypatch.setattr(pool, "MAX_TASKS", 2)
    fleet = Pool("far@beta")
    fleet.send(3)
    assert fleet.result.reason == "too-many"


def test_repeated_key_returns_the_task_wherever_it_is() -> None:
    fleet = Pool("far@beta")
    (first,), (task,) = fleet.send(), fleet.send(key="k", body=b"same")
    fleet.finish(first)
    fleet.send(key="k", body=b"same")
    assert [row.key for row in fleet.result.rows] == [(task, fleet.beta.gid("far"))]
    fleet.send(key="k", body=b"other")
    assert fleet.result.reason == "key-conflict"
    fleet.send(to="far@beta", key="k", body=b"same")
    assert (fleet.result.reason, short_id(task) in fleet.result.message) == ("key-conflict", True)


def test_cancelled_task_goes_to_nobody_else() -> None:
    fleet = Pool("far@beta")
    tasks = fleet.send(2)
    for task in reversed(tasks):
        fleet.alpha.cancel(task)
    fleet.alpha.start()
    fleet.alpha.open()
    fleet.join("near@alpha")
    fleet.wait(3)
    assert [fleet.alpha.sent_state(task) for task in tasks] == ["recalled", "recalled"]


def test_task_that_was_never_published_goes_to_another_member() -> None:
    fleet = Pool("far@beta")
    task = fleet.alpha.send("role:worker", sender="lead", any=True)
    fleet.alpha.pop_publishes()
    fleet.alpha.run(LOST)
    assert [row.state for row in fleet.result.rows] == ["queued"]
    fleet.join("near@alpha")
    assert fleet.holder(task) == "near"


def test_task_that_may_have_arrived_is_resent_only_to_the_same_member() -> None:
    fleet = Pool("far@beta")
    task = fleet.alpha.send("role:worker", sender="lead", any=True)
    (publish,) = fleet.alpha.pop_publishes()
    fleet.alpha.write_publish(publish)
    fleet.alpha.run(LOST)
    fleet.join("near@alpha")
    fleet.wait(60)
    assert fleet.holder(task) == "far"
    fleet.alpha.run(ev.AgentSeen(fleet.alpha.gid("near"), "working"))
    fleet.alpha.open()
    fleet.wait(3)
    assert fleet.beta.state(task, "far") == "waiting"


@pytest.mark.parametrize("member", ["gone@alpha", "gone@beta"])
def test_task_of_a_removed_member_goes_to_another(member: str) -> None:
    fleet = Pool(member)
    (task,) = fleet.send()
    host = fleet.hosts["gone"]
    host.run(ask.DetachRequested(host.call(), host.gid("gone"), forget=True))
    fleet.join("other@beta")
    assert fleet.holder(task) == "other"
    assert not fleet.alpha.gateway.unreported_failures(fleet.alpha.gid("lead"))


@pytest.mark.parametrize("host", ["alpha", "beta"])
def test_task_is_withdrawn_from_a_stopped_client_only_for_one_that_is_running(host: str) -> None:
    fleet = Pool(f"stopped@{host}", takes="pull")
    (task,) = fleet.send()
    fleet.join("other@beta", takes="pull")
    fleet.wait(10)
    assert fleet.holder(task) == "stopped"
    fleet.beta.pull("other", wait=True)
    fleet.wait(5)
    assert (fleet.holder(task), fleet.beta.state(task, "other")) == ("other", "offered")
    assert fleet.hosts["stopped"].drain("stopped") == []


@pytest.mark.parametrize("host", ["alpha", "beta"])
def test_task_that_a_client_has_fetched_stays_with_it_until_it_is_cancelled(host: str) -> None:
    fleet = Pool(f"slow@{host}", takes="pull")
    (task,) = fleet.send()
    fleet.hosts["slow"].pull("slow")
    fleet.join("other@beta")
    fleet.wait(30)
    fleet.hosts["slow"].run(ask.CallEnded(None, "s", gone=True))
    fleet.wait(130)  # the recall is repeated
    assert (fleet.holder(task), fleet.hosts["slow"].state(task, "slow")) == ("slow", "waiting")
    fleet.alpha.cancel(task)
    fleet.wait(1)
    assert (fleet.holder(task), fleet.alpha.sent_state(task)) == ("slow", "unconfirmed(offered)")


def test_task_that_no_member_takes_moves_ever_more_slowly() -> None:
    fleet = Pool("first@beta")
    (task,) = fleet.send()
    fleet.join("second@beta")
    fleet.wait(120)
    assert [handoff.member for handoff in handoffs_of(fleet.alpha.sent(task))] == [
        "first@beta",
        "second@beta",
        "first@beta",
    ]
    assert (fleet.beta.state(task, "first"), fleet.beta.state(task, "second")) == ("recalled", "waiting")


def test_task_whose_withdrawal_is_confirmed_after_its_lifetime_has_expired() -> None:
    fleet = Pool("first@beta")
    (task,) = fleet.send(expires_in_ms=10_000)
    fleet.join("second@beta")
    withheld = []
    for _ in range(12):
        fleet.world.clock.advance(1)
        fleet.alpha.expire()
        for publish in fleet.alpha.pop_publishes():
            fleet.world.route(fleet.alpha, publish)
        withheld += withhold(fleet.world, fleet.beta, Kind.OUTCOME)
    assert fleet.beta.state(task, "first") == "recalled"
    for receipt in withheld:
        fleet.alpha.receive(receipt)
    assert outcome_of(fleet.alpha.sent(task)) is Outcome.EXPIRED
    assert not fleet.alpha.jobs


def test_duplicate_receipt_from_an_earlier_member_changes_nothing() -> None:
    fleet = Pool("gone@beta")
    (task,) = fleet.send()
    fleet.beta.run(ask.DetachRequested(fleet.beta.call(), fleet.beta.gid("gone"), forget=True))
    (receipt,) = [publish for publish in fleet.beta.out if publish.envelope.kind in (Kind.FAILED, Kind.OUTCOME)]
    fleet.join("other@beta")
    fleet.alpha.receive(fleet.beta.signed(receipt))
    assert fleet.holder(task) == "other"
    assert not [entry for entry in fleet.alpha.journal if entry.what in ("not-party", "contradiction")]


def test_member_that_never_replies_is_free_again_later() -> None:
    fleet = Pool("mute@beta", takes="pull")
    _, second = fleet.send(2)
    fleet.beta.drain("mute")
    fleet.wait(int(HOLD_S) - 2)
    assert fleet.holder(second) == "queued"
    fleet.wait(4)
    assert fleet.holder(second) == "mute"


def test_client_is_announced_as_listening_only_while_it_pulls() -> None:
    fleet = Pool("client@beta", takes="pull")
    gid = fleet.beta.gid("client")
    fleet.beta.pull("client", wait=True)
    fleet.wait(2 * int(LAPSE_S))
    assert fleet.alpha.gateway.roster.remote_entities[gid].wakes
    fleet.beta.run(ask.CallEnded(None, "s", gone=True))
    fleet.wait(int(LAPSE_S) + 2)
    assert not fleet.alpha.gateway.roster.remote_entities[gid].wakes


def test_store_failure_loses_no_task_and_keeps_none_that_was_refused() -> None:
    fleet = Pool("far@beta")
    first, second = fleet.send(2)
    call = fleet.alpha.await_answer(second, "lead")
    fleet.alpha.store_broken = True
    fleet.finish(first)  # the receipt frees the member, but nothing can be recorded
    fleet.alpha.store_broken = False
    fleet.alpha.run(ev.StoreRecovered())
    fleet.alpha.store_broken = True
    fleet.send()
    fleet.alpha.store_broken = False
    fleet.alpha.run(ev.StoreRecovered(), LOST)
    fleet.alpha.open()
    fleet.wait(int(HOLD_S) + 2)
    fleet.finish(second)
    assert len(fleet.alpha.results[call].answers) == 1
    assert not fleet.alpha.jobs


@pytest.mark.parametrize("is_busy", [False, True], ids=["free", "busy"])
@pytest.mark.parametrize("member", ["near@alpha", "far@beta"])
def test_task_that_cannot_be_stored_is_refused_once(member: str, is_busy: bool) -> None:
    fleet = Pool(member)
    fleet.send(int(is_busy))
    alpha, call = fleet.alpha, fleet.alpha.call() + 1
    alpha.store_broken = True
    fleet.send()
    assert (alpha.results[call].reason, alpha.resolved[call]) == ("store", 1)
    assert not alpha.gateway.components.calls.is_open(call)


@pytest.mark.parametrize("was_returned", [False, True])
def test_repeated_send_returns_when_its_hand_out_is_rolled_back(was_returned: bool) -> None:
    fleet = Pool("far@beta")
    fleet.send()
    (task,) = fleet.send(key="k", body=b"task")
    alpha, gateway = fleet.alpha, fleet.alpha.gateway
    queued = gateway.components.outbox.tasks[task]
    handed = msgspec.structs.replace(queued, gid=fleet.beta.gid("far"), is_unassigned=False, state=SentState.ACCEPTED)
    moved, *_ = gateway.components.outbox.move(queued, handed, fleet.world.clock.now)
    call = alpha.call() + 1
    fleet.send(key="k", body=b"task")
    assert call not in alpha.results
    held = msgspec.structs.replace(handed, state=SentState.HELD)
    returned = [msgspec.structs.replace(moved, row=queued, before=held)] * was_returned
    alpha.run(ev.StoreFailed("the disk is full", (moved, *returned)))
    assert [row.state for row in alpha.results[call].rows] == [SentState.HELD if was_returned else SentState.QUEUED]
    assert alpha.resolved[call] == 1


def test_scheduled_task_joins_the_queue_when_it_is_due() -> None:
    fleet = Pool("far@beta")
    alpha, task = fleet.alpha, fleet.alpha.new_id()
    send = ask.SendRequested(
        call=alpha.call(),
        sender=alpha.gid("lead"),
        to=("role:worker", "worker@beta"),
        body=b"later",
        msg_ids=(task,),
        trace_id=TRACE,
        any=True,
    )
    alpha.run(ask.ScheduleRequested(send.call, send, 3_000))
    fleet.wait(3)
    assert [msg_id for msg_id, _ in fleet.beta.ledger] == [task]


def test_wait_for_an_unconfirmed_task_ends_once_its_member_is_not_working() -> None:
    fleet = Pool("near@alpha")
    (task,) = fleet.send()
    fleet.alpha.ready(task, "near")
    fleet.alpha.start()  # a crash during the injection
    call = fleet.alpha.await_answer(task, "lead")
    fleet.alpha.run(ev.AgentSeen(fleet.alpha.gid("near"), "working"))
    fleet.wait(3 * int(HOLD_S))
    assert call not in fleet.alpha.results
    fleet.alpha.run(ev.AgentSeen(fleet.alpha.gid("near"), "idle"))
    fleet.wait(int(HOLD_S))
    assert [(row.state, row.answer) for row in fleet.alpha.results[call].rows] == [("unconfirmed", "ended")]


def revoking(host: str, *, is_removed: bool = False):
    fleet = fleet_of(("alpha", "beta", "gamma"), revoked=(host,), rev=2)
    hosts = {name: entry for name, entry in fleet.hosts.items() if not (is_removed and name == host)}
    return msgspec.structs.replace(fleet, hosts=hosts)


@pytest.mark.parametrize("to", ["role:worker", "far@beta"])
@pytest.mark.parametrize("is_stopped", [False, True], ids=["running", "stopped"])
@pytest.mark.parametrize(
    ("revision", "reason"),
    [
        (revoking("beta"), "host-revoked"),
        (revoking("beta", is_removed=True), "host-revoked"),
        (revoking("alpha"), "revoked"),
    ],
    ids=["revoked", "removed", "sender-revoked"],
)
def test_queued_task_fails_when_a_revocation_cuts_off_all_members(to, is_stopped, revision, reason) -> None:
    fleet = Pool("far@beta")
    _, task = fleet.send(2, to)
    assert fleet.holder(task) == "queued"
    if is_stopped:
        fleet.alpha.fleet = revision
        fleet.alpha.start()
    else:
        fleet.alpha.trust(revision)
    fleet.alpha.wait(1)
    assert fleet.alpha.sent_state(task) == f"failed({reason})"
    assert task not in fleet.alpha.jobs


def test_task_for_members_on_a_revoked_host_is_refused() -> None:
    fleet = Pool("far@beta")
    fleet.alpha.trust(revoking("beta"))
    fleet.send(to="far@beta")
    assert (fleet.result.reason, fleet.alpha.outbox) == ("host-revoked", {})


def test_task_survives_a_revocation_if_a_member_joined_elsewhere() -> None:
    fleet = Pool("far@beta")
    _, second, third = fleet.send(3)
    fleet.join("near@alpha")
    fleet.alpha.trust(revoking("beta"))
    fleet.alpha.wait(2)
    fleet.finish(second)
    assert fleet.holder(third) == "near"


def test_task_survives_a_revocation_while_a_member_elsewhere_restarts() -> None:
    fleet = Pool("near@alpha", "far@beta")
    *_, task = fleet.send(3)
    fleet.alpha.run(ask.DetachRequested(fleet.alpha.call(), fleet.alpha.gid("near"), forget=True))
    fleet.alpha.trust(revoking("beta"))
    fleet.alpha.wait(2)
    assert fleet.holder(task) == "queued"
