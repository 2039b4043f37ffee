"""Which heartbeats are stored, and what holds after a restart that lost the others."""

import copy

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from tests.support.core.builders import World, fleet_of, pair, summarise


def heartbeat(host):
    host.run(ev.HeartbeatDue())
    message = host.signed(host.pop_publishes()[-1])
    host.receive(message)  # its own echo keeps the session open
    return message


def beat(receiver, sender, times=1):
    """Deliver a heartbeat every 5 s, and return the last one."""
    for _ in range(times):
        receiver.wait(5)
        if sender.clock is not receiver.clock:
            sender.clock.advance(5)
        receiver.receive(message := heartbeat(sender))
    return message


def is_stored(host):
    return host.peers == host.gateway.roster.peers


def test_idle_peers_share_one_commit_a_minute():
    world = World("alpha", "beta", "gamma")
    alpha, *others = world.hosts
    world.open()
    stored = []
    for _ in range(36):
        for other in others:
            batches = [alpha.wait(2.5), alpha.receive(heartbeat(other))]
            stored += filter(None, ([a.peer.host for a in each if type(a) is do.RecordPeer] for each in batches))
            assert alpha.clock.wall - alpha.peers[other.name].heard_at < 60_000
    assert list(map(sorted, stored)) == [["beta", "gamma"]] * 3


@pytest.mark.parametrize(
    "change",
    [
        lambda host: host.trust(fleet_of(("alpha", "beta", "gamma"), rev=2)),
        lambda host: (host.start(), host.open()),
        lambda host: host.clock.shift_wall(1.5),
    ],
    ids=["fleet file", "epoch", "clock"],
)
def test_change_is_stored_at_once(change):
    world, alpha, beta = pair()
    beta.clock = copy.copy(world.clock)
    beat(alpha, beta)
    assert not is_stored(alpha)
    change(beta)
    beat(alpha, beta)
    assert is_stored(alpha)


def test_clock_that_drifts_in_small_steps_is_stored():
    world, alpha, beta = pair()
    beta.clock = copy.copy(world.clock)
    for _ in range(2):
        beta.clock.shift_wall(0.75)
        beat(alpha, beta)
    assert alpha.peers["beta"].offset_ms == 1_500


def test_change_whose_write_failed_is_stored_after_recovery():
    _, alpha, beta = pair()
    beta.start(), beta.open()
    alpha.store_broken = True
    alpha.receive(heartbeat(beta))
    assert not is_stored(alpha)
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    assert is_stored(alpha)


def test_storing_an_offline_peer_does_not_report_its_return():
    _, alpha, beta = pair()
    beat(alpha, beta, 3)
    alpha.wait(120)
    assert is_stored(alpha)
    assert [entry.reason for entry in alpha.journal if entry.what == "host"] == ["silent"]
    beta.run(ev.SessionClosed(1, "gone")), beta.open()
    beat(alpha, beta)
    assert [entry.reason for entry in alpha.journal if entry.what == "host"] == ["silent", "back"]


@pytest.mark.parametrize("skew_s", [0, 20, -20])
def test_replay_after_a_crash_counts_from_when_it_was_written(skew_s):
    world, alpha, beta = pair()
    beta.clock = copy.copy(world.clock)
    beta.clock.shift_wall(skew_s)
    beta.start(), beta.open()
    world.settle()
    lost, heard_at = beat(alpha, beta, 5), alpha.clock.wall
    assert not is_stored(alpha)
    alpha.start(), alpha.open()
    for host in world.hosts:
        host.clock.advance(16)
    assert not any(line.startswith("note refused") for line in summarise(alpha.receive(lost)))
    assert alpha.gateway.roster.peers["beta"].heard_at == heard_at
    beta.run(ev.SessionClosed(1, "gone")), beta.open()
    alpha.receive(heartbeat(beta))
    assert not alpha.gateway.roster.is_offline("beta", alpha.clock.wall)


def test_forgotten_peer_is_not_stored_again():
    _, alpha, beta = pair()
    beat(alpha, beta)
    alpha.gateway.roster.forget("beta")
    assert "peer beta" not in summarise(alpha.wait(60))


def test_waiting_for_a_batch_does_not_distort_the_clock_offset():
    world, alpha, beta = pair()
    for delay_s in (0.25, 0.125, 0.25):
        message = heartbeat(beta)
        world.clock.advance(delay_s)
        alpha.receive(message)
        assert alpha.gateway.roster.peers["beta"].offset_ms == 0
    beta.clock = copy.copy(world.clock)
    beta.clock.shift_wall(-0.75)
    beat(alpha, beta)
    assert alpha.gateway.roster.peers["beta"].offset_ms == -750
