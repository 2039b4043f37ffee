"""Which messages of a batch share an AMQP message."""

import msgspec
import pytest

from fleettrio.core.fleet import bundling
from fleettrio.core.model import events as ev
from tests.support.core.builders import pair

WORKER = "worker@beta"


def send(host, count, **fields):
    for _ in range(count):
        host.send(WORKER, **fields)


def groups(host, batch=None):
    return host.gateway.bundler.group(batch or host.pop_publishes(), host.clock.now)


def sizes(host, count=4):
    host.pop_publishes()
    send(host, count)
    return [*map(len, groups(host))]


@pytest.mark.parametrize(("count", "expected"), [(3, [1, 1, 1]), (4, [4]), (65, [64, 1]), (70, [64, 6])])
def test_only_a_backlog_is_bundled(count, expected):
    assert sizes(pair()[1], count) == expected


def test_each_inbox_has_its_own_bundle():
    _, alpha, _ = pair()
    for to in [WORKER, "human@beta"] * 4:
        alpha.send(to)
    assert groups(alpha) == [[0, 2, 4, 6], [1, 3, 5, 7]]


@pytest.mark.parametrize(
    "other",
    [
        lambda host: host.broadcast(),
        lambda host: send(host, 1, body=bytes(bundling.MAX_BODY + 1)),
        lambda host: send(host, 1, expires_in_ms=60_000),
    ],
)
def test_no_member_overtakes_a_message_that_travels_alone(other):
    _, alpha, _ = pair()
    send(alpha, 4)
    other(alpha)
    send(alpha, 4)
    assert groups(alpha) == [[0, 1, 2, 3], [4], [5, 6, 7, 8]]


def test_host_below_the_floor_gets_no_bundle():
    _, alpha, _ = pair()
    send(alpha, 4)
    peers = alpha.gateway.roster.peers
    peers["beta"] = msgspec.structs.replace(peers["beta"], version="0.4.0")
    assert groups(alpha) == [[0], [1], [2], [3]]


def test_offline_host_gets_none():
    world, alpha, beta = pair()
    beta.run(ev.Leaving())
    world.settle()
    assert sizes(alpha) == [1] * 4


def test_host_that_has_moved_behind_a_relay_gets_none():
    _, alpha, beta = pair()
    beta.run(ev.HeartbeatDue())
    heartbeat = beta.signed(beta.pop_publishes()[0])
    alpha.receive(msgspec.structs.replace(heartbeat, headers=msgspec.structs.replace(heartbeat.headers, hop=b"path")))
    assert sizes(alpha) == [1] * 4


@pytest.mark.parametrize(("is_heard", "expected"), [(False, [1] * 4), (True, [4])])
def test_heartbeat_counts_from_the_end_of_the_last_session(is_heard, expected):
    _, alpha, beta = pair()
    alpha.run(ev.SessionClosed(1, "lost"))
    if is_heard:
        beta.run(ev.HeartbeatDue())
        alpha.receive(beta.signed(beta.pop_publishes()[0]))
    alpha.run(ev.SessionOpened(2))
    assert sizes(alpha) == expected


def test_full_inbox_gets_none():
    _, alpha, beta = pair()
    entities = alpha.gateway.roster.remote_entities
    send(alpha, 4)
    entities[beta.gid("worker")] = msgspec.structs.replace(entities[beta.gid("worker")], full=True)
    assert len(groups(alpha)) == 4


def test_receipts_make_room_for_more_bundles(monkeypatch):
    monkeypatch.setattr(bundling, "MAX_IN_TRANSIT", 6)
    world, alpha, beta = pair()
    for _ in range(4):
        alpha.send("human@beta")
    first = alpha.pop_publishes()
    assert len(groups(alpha, first)) == 1
    assert sizes(alpha) == [1] * 4
    for publish in first:
        world.route(alpha, publish)
    beta.wait(1)
    world.settle()
    assert sizes(alpha) == [4]
