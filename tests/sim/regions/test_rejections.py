"""A broker on the route rejects large packets. The checker also verifies each run, including the order."""

import pytest

from fleettrio.core.model.tiers import Lane
from fleettrio.daemon.regions.routing.model import Connection
from fleettrio.wire.relay import BatchAck, PresenceBatch, Rejected
from tests.sim.regions.relay import Wire
from tests.sim.regions.scenario import LINE, scenario

CHAIN = {"eu": "", "a": "eu", "b": "a", "us": "b"}, {("a", "eu"): 10, ("b", "a"): 10, ("us", "b"): 10}
LIMIT, FITS, TOO_LARGE = 8_000, 3_000, 20_000
DRAINED, RECALLED, REJECTED = ("drained", ""), ("recalled", ""), ("failed", "broker-rejected")


async def send_together(net, paddings):
    """Send from eu to us while the relay of eu reads nothing, so that the messages share batches."""
    net["eu"].relay_process.home[Lane.DATA].stall("in", 1)
    parties = net["eu"].parties[0], net["us"].parties[1]
    sent = [await net.sender.send(*parties, 200, padding=padding) for padding in paddings]
    await net.wait(0.1)
    return sent


async def outcomes(net, messages):
    return [await net.outcome(message) for message in messages]


@pytest.mark.release_variants
@pytest.mark.parametrize("link", [("us", "b"), ("a", "b"), ("eu", "a")], ids="-".join)
@scenario(CHAIN)
async def test_only_the_messages_that_are_too_large_fail(net, link):
    net.wire(*link).max_bytes = LIMIT
    net["us"].configure_links(connections=3)
    paddings = [FITS, TOO_LARGE, FITS, FITS, 60_000, 0, 60_000, FITS, TOO_LARGE, 0]
    sent = await send_together(net, paddings)
    assert await outcomes(net, sent) == [REJECTED if size > LIMIT else DRAINED for size in paddings]
    assert net.count("us", "SEND") == 6
    assert await net.delivers(net["eu"], net["us"])


@scenario(LINE)
async def test_a_large_message_fails_at_once_and_the_operator_is_told(net):
    net.wire("us", "world").max_bytes = LIMIT
    (large,) = await send_together(net, [TOO_LARGE])
    await net.wait(3)
    assert net.status(large) == REJECTED
    assert [net[name].problems for name in ("eu", "world", "us")] == [[], ["broker-rejected"], []]


@scenario(LINE)
async def test_a_message_is_not_failed_if_an_earlier_copy_has_arrived(net):
    net["eu"].relay_process.sessions[Connection("world", Lane.CONTROL)].stall("in", 5)
    (large,) = await send_together(net, [TOO_LARGE])
    await net.wait(2)
    assert net.count("us", "SEND") == 1
    net.wire("us", "world").max_bytes = LIMIT
    net["eu"].crash_relay(1)
    assert await net.outcome(large) == DRAINED
    assert (net.count("world", "REJECTED"), net.count("eu", "FAILED")) == (1, 0)


@pytest.mark.release
@scenario(LINE)
async def test_a_lost_notice_blocks_nothing(net, monkeypatch):
    def lose_first_notice(wire, raw, packet):
        return net.count("world", "REJECTED") == 1 if isinstance(packet, Rejected) else rejects(wire, raw, packet)

    rejects = Wire.rejects
    monkeypatch.setattr(Wire, "rejects", lose_first_notice)
    net.wire("us", "world").max_bytes = LIMIT
    sent = await send_together(net, [TOO_LARGE, 0])
    # The relay of eu cannot know the outcome of the first copy, so it reports no failure.
    assert await outcomes(net, sent) == [RECALLED, DRAINED]
    assert (net.count("us", "BATCH_MISSING"), net.count("eu", "FAILED")) == (1, 0)


@pytest.mark.release_variants
@pytest.mark.parametrize("link", [("eu", "world"), ("us", "world")], ids="-".join)
@scenario(LINE)
async def test_an_acknowledgement_with_too_many_failures_blocks_nothing(net, link, monkeypatch):
    def rejects(wire, _raw, packet):
        return wire is net.wire(*link) and isinstance(packet, BatchAck) and len(packet.failures) > 1

    monkeypatch.setattr(Wire, "rejects", rejects)
    (inbox,) = (name for name, _, key in net["us"].broker.bindings if key == net["us"].parties[1].gid)
    net["us"].broker.fill_queue(inbox, 5)
    sent = await send_together(net, [0, 0, 0])
    await net.wait(6)
    assert net.count("eu", "dead letter") == 3
    assert await net.delivers(net["eu"], net["us"])
    assert await outcomes(net, sent) == [RECALLED] * 3


@scenario(LINE)
async def test_presence_that_is_rejected_together_is_sent_singly(net, monkeypatch):
    accepted = []

    def rejects(wire, _raw, packet):
        if wire is not net.wire("us", "world") or not isinstance(packet, PresenceBatch) or packet.region != "eu":
            return False
        accepted.append(len(packet.messages) == 1)
        return not accepted[-1]

    monkeypatch.setattr(Wire, "rejects", rejects)
    monkeypatch.setattr("fleettrio.daemon.regions.routing.presence.FLUSH_INTERVAL_S", 8.0)
    await net.move_laptop(net["eu"])
    await net.wait(40)
    assert accepted.count(False) == 1
    assert not any(net["us"].sees_offline(name) for name in ("eu", "laptop"))
    assert await net.delivers(net.laptop, net["us"])
