"""Hosts take turns to repair a peer, and send nothing after a change that reached everyone."""

import pytest
from msgspec.structs import replace

from fleettrio.core.fleet.repair import REPEAT_S, RepairSchedule
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.rows import Peer
from fleettrio.ids import Now
from fleettrio.wire.kinds import Kind
from tests.support.core.builders import fleet_of

WALL, BEAT_S, REV = 1_800_000_000_000, 5, 7


def peer(host, rev, **fields):
    return Peer(**{"host": host, "trust_rev": rev, "kinds": (Kind.FLEET_FILE,), "heard_at": WALL, **fields})


def schedule(host, *peers):
    roster = Roster(GatewayIdentity(host, "test", "gateway", "human", 1), (), peers, (), 0)
    roster.set_fleet(replace(fleet_of([one.host for one in peers]), rev=REV, digest=b"ours"))
    return RepairSchedule(host, roster, BEAT_S), roster


def at(seconds):
    return Now(wall=WALL, mono=seconds)


@pytest.mark.parametrize(("host", "first"), [("a", 10), ("c", 20), ("e", 30)])
def test_hosts_take_turns_and_repeat_slowly(host, first):
    repairs, _ = schedule(host, peer("b", REV), peer("d", REV), peer("late", REV - 1))
    assert [second for second in range(100) if repairs.due(at(second)) == ["late"]] == [first, first + REPEAT_S]


def test_a_peer_that_catches_up_gets_nothing():
    repairs, roster = schedule("a", peer("b", REV - 1))
    assert repairs.due(at(0)) == repairs.due(at(BEAT_S)) == []
    roster.put_peer(peer("b", REV))
    assert repairs.due(at(100)) == []


def test_the_publisher_sends_at_once_but_not_to_offline_hosts():
    peers = peer("late", 1), peer("left", 1, has_left=True)
    assert schedule("a", *peers)[0].due(at(0), at_once=True) == ["late"]


@pytest.mark.parametrize(("digest", "sent"), [(b"theirs", ["b"]), (b"ours", []), (b"", [])])
def test_a_peer_with_another_file_of_the_same_revision_is_repaired(digest, sent):
    repairs, roster = schedule("a", peer("b", REV))
    roster.peer_digests["b"] = digest
    assert repairs.due(at(0), at_once=True) == sent
