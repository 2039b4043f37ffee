"""Nudge scheduling: batching, backoff, busy agents and restarts."""

import dataclasses
import itertools

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.requests import AttachRequested, DetachRequested
from fleettrio.core.notify.nudges import NUDGE, Nudged
from tests.support.core.builders import Host, World, agent, pair


@dataclasses.dataclass
class PaneClient:
    """Drives lead@alpha, a pull client in a terminal pane, and records the nudges that it gets."""

    world: World
    host: Host
    other: Host
    nudges: list[tuple[float, tuple[tuple[str, int], ...]]] = dataclasses.field(default_factory=list)
    outcome: str = "submitted"

    def queue_message(self, sender: str = "worker") -> None:
        self.other.send("lead@alpha", sender=sender)
        self.world.settle()

    def set_status(self, status: str) -> None:
        self.type_nudges(self.host.run(ev.AgentSeen(self.host.gid("lead"), status, observed=True)))

    def type_nudges(self, actions: list[do.Action]) -> None:
        """Act as the delivery worker: record each nudge and report `outcome` for it."""
        for action in actions:
            if isinstance(action, do.Nudge):
                self.nudges.append((self.host.clock.mono, action.waiting))
                self.host.run(Nudged(action.gid, self.outcome))

    def wait(self, seconds: float) -> int:
        """Advance the clock and return the number of nudges attempted."""
        before, end = len(self.nudges), self.host.clock.mono + seconds
        while (due := self.host.gateway.next_deadline()) is not None and due <= end:
            self.host.clock.advance(max(0.0, due - self.host.clock.mono))
            self.type_nudges(self.host.expire())
        self.host.clock.advance(end - self.host.clock.mono)
        return len(self.nudges) - before

    def gaps(self) -> list[float]:
        """Return the seconds between consecutive nudges."""
        at = [moment for moment, _ in self.nudges]
        return [round(later - earlier) for earlier, later in itertools.pairwise(at)]

    def restart(self) -> None:
        self.type_nudges(self.host.start())
        self.host.open()


@pytest.fixture
def client() -> PaneClient:
    world, alpha, beta = pair()
    lead = agent("lead", "alpha", takes="pull", transport="pull", target="%7")
    alpha.run(AttachRequested(alpha.call(), lead))
    return PaneClient(world, alpha, beta)


def test_burst_produces_one_nudge_with_counts_per_sender(client: PaneClient) -> None:
    client.other.run(AttachRequested(client.other.call(), agent("tester", "beta")))
    for sender in ("worker", "tester", "worker"):
        client.queue_message(sender)
    assert client.wait(2) == 1
    ((_, waiting),) = client.nudges
    assert waiting[0] == ("worker@beta", 2)
    assert waiting[1][1] == 1


def test_nudge_repeats_with_backoff_then_stops(client: PaneClient) -> None:
    client.queue_message()
    assert client.wait(1_800) == 6
    assert client.gaps() == [30, 60, 120, 240, 480]
    assert client.wait(7_200) == 0


def test_new_messages_do_not_trigger_extra_nudges(client: PaneClient) -> None:
    client.queue_message()
    client.wait(5)
    for _ in range(3):
        client.queue_message()
    assert client.wait(20) == 0
    client.wait(10)
    assert client.nudges[-1][1] == (("worker@beta", 4),)


def test_fetching_all_messages_stops_nudges(client: PaneClient) -> None:
    client.queue_message()
    client.wait(40)
    assert len(client.nudges) == 2
    client.host.drain("lead")
    assert client.host.jobs == {}
    assert client.wait(3_600) == 0
    client.queue_message()
    assert client.wait(2) == 1


def test_partial_fetch_restarts_schedule_after_30_seconds(client: PaneClient) -> None:
    client.other.run(AttachRequested(client.other.call(), agent("tester", "beta")))
    client.queue_message()
    client.queue_message("tester")
    client.wait(100)
    client.host.pull("lead", sender=client.other.gid("tester"))
    assert client.wait(29) == 0
    assert client.wait(2) == 1


@pytest.mark.parametrize("status", ["working", "blocked", "away"])
def test_nudge_waits_until_agent_is_idle(client: PaneClient, status: str) -> None:
    client.set_status(status)
    client.queue_message()
    assert client.wait(300) == 0
    client.set_status("idle")
    assert client.wait(0) == 1
    assert client.wait(31) == 1


def test_unwritten_nudge_is_retried_without_advancing_backoff(client: PaneClient) -> None:
    client.outcome = "nothing-written"
    client.queue_message()
    client.wait(35)
    assert client.gaps() == [10, 10, 10]
    client.outcome = "unconfirmed"
    client.wait(1_800)
    assert client.gaps()[4:] == [30, 60, 120, 240, 480]


def test_only_one_nudge_is_in_flight(client: PaneClient) -> None:
    client.queue_message()
    client.host.clock.advance(1)
    (nudge,) = [action for action in client.host.expire() if isinstance(action, do.Nudge)]
    client.queue_message()
    client.set_status("working")
    client.set_status("idle")
    assert client.wait(3_600) == 0
    client.host.run(Nudged(nudge.gid, "submitted"))
    assert client.wait(1) == 1


def test_schedule_survives_restart(client: PaneClient) -> None:
    client.queue_message()
    client.wait(40)
    assert len(client.nudges) == 2
    client.restart()
    assert client.wait(45) == 0
    assert client.wait(10) == 1
    assert client.gaps() == [30, 60]


def test_nudge_due_during_downtime_is_typed_once_at_start_up(client: PaneClient) -> None:
    client.queue_message()
    client.wait(5)
    client.host.clock.advance(4_000)
    client.restart()
    assert client.wait(1) == 1
    client.restart()
    assert client.wait(1) == 0


def test_crash_after_storing_schedule_does_not_duplicate_nudge(client: PaneClient) -> None:
    client.queue_message()
    client.host.clock.advance(1)
    assert [action for action in client.host.expire() if isinstance(action, do.Nudge)]
    client.restart()
    assert client.wait(25) == 0
    assert client.wait(10) == 1


def test_exhausted_schedule_stays_exhausted_after_restart(client: PaneClient) -> None:
    client.queue_message()
    client.wait(1_800)
    client.restart()
    assert client.wait(3_600) == 0
    assert [due.what for due in client.host.jobs.values()] == [NUDGE]


def test_fetch_after_restart_stops_nudges(client: PaneClient) -> None:
    client.queue_message()
    client.wait(5)
    client.restart()
    client.host.drain("lead")
    assert client.wait(3_600) == 0
    assert client.host.jobs == {}


def test_message_held_by_loop_guard_causes_no_nudge(client: PaneClient) -> None:
    client.host.run(ev.AgentSeen(client.host.gid("lead"), "idle"))
    for _ in range(40):
        client.world.clock.advance(2)  # stay below the rate limit
        client.queue_message()
        client.host.drain("lead")
        if client.host.gateway.ledger.queue(client.host.gid("lead")).count:
            break
        msg_id = client.host.send("worker@beta", sender="lead")
        client.world.settle()
        if not client.other.row(msg_id, "worker").held:
            client.other.inject(msg_id, "worker")
            client.other.run(ev.AgentSeen(client.other.gid("worker"), "idle"))
    assert client.host.gateway.ledger.queue(client.host.gid("lead")).count == 1
    assert client.wait(100) == 0


def test_clients_without_pane_and_push_agents_are_not_nudged() -> None:
    world, alpha, beta = pair()
    client = PaneClient(world, alpha, beta)
    client.queue_message()
    assert client.wait(600) == 0
    alpha.send("worker@beta")
    world.settle()
    assert [a for a in beta.wait(600) if isinstance(a, do.Nudge)] == []


def test_removing_client_drops_its_schedule(client: PaneClient) -> None:
    client.queue_message()
    client.wait(5)
    client.host.run(DetachRequested(client.host.call(), client.host.gid("lead"), forget=True))
    assert client.host.jobs == {}
    assert client.wait(600) == 0


def test_nudge_is_deferred_during_store_failure(client: PaneClient) -> None:
    client.queue_message()
    client.host.store_broken = True
    client.host.wait(5)  # the job cannot be stored, so the nudge is not dispatched
    client.host.store_broken = False
    client.host.run(ev.StoreRecovered())
    assert client.wait(11) == 1
    assert client.wait(30) == 1
