"""Single situations, in virtual time. The checker also verifies each run."""

import itertools

import msgspec
import pytest

from fleettrio.config.regions import LinkSection
from fleettrio.core.model.requests import ForgetRequested
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import CONTROL, MSG
from fleettrio.daemon.regions.routing.status import describe_route
from fleettrio.wire.envelope import decode_envelope
from fleettrio.wire.fleetfile import read_fleet
from tests.sim.regions.member import signed
from tests.sim.regions.relay import Wire
from tests.sim.regions.scenario import LINE, PAIR, TRIANGLE, scenario
from tests.support.broker_model.message import Message
from tests.support.core.builders import fleet_of

STAR = {"hub": "", **dict.fromkeys("abcde", "hub")}, {(name, "hub"): 10 for name in "abcde"}
MESH = dict.fromkeys("abcdef", ""), dict.fromkeys(itertools.combinations("abcdef", 2), 10)


def pin_fleet(region, fleet):
    """Give a relay a fleet file that it cannot replace."""
    region.can_install = False
    region.relay.context.verifier.set_fleet(read_fleet(signed(fleet), pinned_owner=None))


def queued_ids(region, queue):
    return [decode_envelope(entry.message.headers["fleet"]).msg_id for entry in region.broker.queues[queue].ready]


def bound_queues(region, gid):
    return sorted(queue for queue, exchange, key in region.broker.bindings if (exchange, key) == (MSG, gid))


@scenario(TRIANGLE, cost_aware=True)
async def test_a_slow_link_is_avoided_within_ten_probes_and_in_order(net):
    assert net.route("eu", "us") == ("cheapest", "eu us")
    net.wire("eu", "us").rtt_s, reasons, sent = 0.2, [], []
    for _ in range(10):
        sent.append(await net.send(net["eu"], net["us"]))
        await net.wait(4.9)
        reasons.append(net.route("eu", "us")[0])
    assert "switching" in reasons
    assert net.route("eu", "us") == ("cheapest", "eu world us")
    assert describe_route(net["eu"].relay, "us").alternative == ["eu", "us"]
    assert {(await net.outcome(message))[0] for message in sent} == {"drained"}


@scenario(TRIANGLE)
async def test_a_dead_transit_relay_strands_nothing_and_no_host_goes_offline(net):
    assert net.route("eu", "us") == ("tree", "eu world us")
    net["world"].crash_relay(10_000)
    message = await net.send(net["eu"], net["us"])
    for _ in range(25):
        await net.wait(1)
        assert not net["eu"].sees_offline("us")
    assert net.route("eu", "us") == ("detour", "eu us")
    assert await net.outcome(message) == ("drained", "")


@scenario(PAIR)
async def test_a_slow_data_connection_causes_no_retransmission(net):
    net.stall(Lane.DATA, "out", 60)
    assert await net.delivers(net["eu"], net["us"])
    assert net.count("eu", "BATCH_POLL") > 3
    assert (net.count("us", "BATCH_MISSING"), net.count("us", "SEND")) == (0, 1)


@scenario(PAIR)
async def test_both_directions_use_every_data_connection(net):
    net["eu"].configure_links(connections=3)
    await net.wait(2)
    net.published.clear()
    sent = [await net.send(net[a], net[b]) for a, b in (("eu", "us"), ("us", "eu")) * 3]
    assert {c.index for name, c, kind in net.published if (name, c.lane, kind) == ("eu", Lane.DATA, "BATCH")} == {
        0,
        1,
        2,
    }
    assert net["us"].relay.links.by_region["eu"].connections == (0, 1, 2)
    assert {(await net.outcome(message))[0] for message in sent} == {"drained"}


@scenario(LINE)
async def test_a_backlog_waits_on_the_broker_expires_there_and_blocks_no_other_region(net):
    net.wire("us", "world").state = "cut"
    await net.wait(25)
    short, long = [await net.send(net["eu"], net["us"], seconds) for seconds in (5, 3_600)]
    assert await net.delivers(net["eu"], net["world"])
    assert await net.outcome(short) == ("expired", "expired")
    net["eu"].crash_relay(1)
    await net.wait(120)
    assert net.route("eu", "us") == ("unreachable", "")
    assert queued_ids(net["eu"], "relay.us.data") == [long.msg_id]
    assert queued_ids(net["eu"], "fleet.dlq.reported") == [short.msg_id]
    later = await net.send(net["eu"], net["us"])
    net.wire("us", "world").state = "up"
    assert [await net.outcome(message) for message in (long, later)] == [("drained", "")] * 2


@scenario(PAIR)
async def test_a_full_inbox_is_reported_and_does_not_block_the_stream(net):
    (name,) = bound_queues(net["us"], net["us"].parties[1].gid)
    net["us"].broker.queues[name].force_full = True
    assert await net.outcome(await net.send(net["eu"], net["us"])) == ("failed", "inbox-full")
    net["us"].broker.queues[name].force_full = False
    assert await net.delivers(net["eu"], net["us"])


@scenario(LINE)
async def test_a_route_longer_than_the_ttl_fails(net):
    net["eu"].configure(ttl=1)
    net.world.history.record_fault("no route", "us")
    assert await net.outcome(await net.send(net["eu"], net["us"])) == ("failed", "ttl")
    assert net["eu"].problems == ["ttl"]
    assert await net.delivers(net["eu"], net["world"])


@scenario(LINE)
async def test_bindings_follow_a_host_that_moves_and_end_when_it_is_forgotten(net):
    eu, gid = net["eu"], net.laptop.parties[1].gid
    for name in ("us", "world"):
        await net.move_laptop(net[name])
        assert bound_queues(eu, gid) == [f"relay.{name}.data"]
        assert await net.delivers(eu, net.laptop)
    assert not net.laptop.has_clone_error
    await net.move_laptop(None)
    await net.wait(100)
    assert bound_queues(eu, gid) == ["relay.world.data"]
    await eu.process.executor.handle(ForgetRequested(eu.process.calls.new(), "laptop"))
    await net.wait(100)
    assert (bound_queues(eu, gid), net.route("eu", "laptop")) == ([], ("unknown-host", ""))


@scenario(PAIR)
async def test_messages_for_a_forgotten_region_fail_with_no_route(net):
    eu = net["eu"]
    net.wire("eu", "us").state = "cut"
    await net.wait(2)
    message = await net.send(eu, net["us"])
    await eu.process.executor.handle(ForgetRequested(eu.process.calls.new(), "us"))
    net.world.history.record_fault("no route", "us")
    assert await net.outcome(message) == ("failed", "no-route")
    assert bound_queues(eu, "broadcast.#") == []


@pytest.mark.parametrize("stale", ["eu", "world", "us"])
@scenario(LINE)
async def test_only_the_ends_of_a_route_must_trust_the_sender(net, stale):
    await net.move_laptop(net["eu"])
    net.world.history.record_fault("untrusted", "laptop")
    pin_fleet(net[stale], fleet_of(net, reporters=net))
    expected = ("drained", "") if stale == "world" else ("failed", f"refused: unknown-host at {stale}")
    message = await net.send(net.laptop, net["us"])
    assert await net.outcome(message) == expected
    await net.wait(12)
    assert "untrusted-host" in net[stale].problems
    assert await net.outcome(message) == expected  # the sender may have retried


@scenario(PAIR)
async def test_a_relay_whose_clock_went_back_is_accepted_after_a_restart(net):
    net["eu"].clock.set_skew(-20_000)
    net["eu"].crash_relay(0.1)
    await net.wait(25)
    assert not net["us"].sees_offline("eu")


@scenario(PAIR)
async def test_a_link_works_if_both_relays_connect(net):
    net["us"].configure_links(uris=("memory:",))
    assert await net.delivers(net["eu"], net["us"])
    assert await net.delivers(net["us"], net["eu"])


@scenario(TRIANGLE)
async def test_a_cycle_of_parents_is_reported_but_causes_no_loop(net):
    net["world"].configure(parent="us")
    net["us"].configure(parent="eu")
    assert await net.delivers(net["eu"], net["us"])
    assert net["eu"].problems == ["parent-cycle"]


def rename(region):
    region.section = msgspec.structs.replace(region.section, name="america")
    region.crash_relay(0.1)


@pytest.mark.parametrize(
    ("problem", "mistake"),
    [
        ("unknown-neighbour", lambda us: us.configure(link=())),
        ("wrong-neighbour", lambda us: us.configure(link=(LinkSection(region="eu", relay="laptop"),))),
        ("wrong-region", rename),
        ("untrusted-relay", lambda us: pin_fleet(us, fleet_of(["eu", "us"], reporters=["us"]))),
    ],
)
@scenario(PAIR)
async def test_a_misconfigured_link_is_down_and_diagnosed(net, problem, mistake):
    mistake(net["us"])
    await net.wait(45)
    assert problem in net["us"].problems
    assert net["eu"].relay.links.costs() == {}


@scenario(STAR)
async def test_a_backlog_of_receipts_does_not_take_a_slow_link_down(net):
    net.wire("a", "hub").bytes_per_s = 8_000
    context, body = net["a"].relay.context, bytes(30_000)
    for name in "bcde" * 5:
        _, header, sig = context.sign("OUTCOME", name, body, 86_400_000, context.nonce)
        net["a"].broker.put(
            Message(exchange=CONTROL, routing_key=name, headers={"fleet": header, "sig": sig}, body=body)
        )
    for _ in range(110):
        await net.wait(1)
        assert net.route("a", "b") == ("tree", "a hub b")
    assert [net.count(name, "OUTCOME") for name in "bcde"] == [5] * 4


@scenario(PAIR)
async def test_polls_that_arrive_together_do_not_multiply_the_acknowledgements(net):
    net.stall(Lane.DATA, "out", 30)
    sent = [await net.send(net["eu"], net["us"]) for _ in range(8)]
    net.stall(Lane.DATA, "out", 0.5)
    net.published.clear()
    await net.wait(31)
    assert net.count("us", "BATCH_ACK") <= 2 * len(sent) + 2
    assert {(await net.outcome(message))[0] for message in sent} == {"drained"}


@scenario(MESH)
async def test_a_mesh_carries_two_copies_of_each_heartbeat_which_cover_a_silent_link(net):
    net.wire("a", "f").state = "silent"
    net.published.clear()
    for _ in range(25):
        await net.wait(1)
        assert not net["f"].sees_offline("a")
    packets, heartbeats = (sum(net.count(name, kind) for name in net) for kind in ("PRESENCE_BATCH", "PRESENCE"))
    assert packets < 2.5 * heartbeats


@scenario(PAIR)
async def test_a_receipt_outlasts_a_full_control_queue(net):
    net["eu"].broker.queues["control.eu"].force_full = True
    message = await net.send(net["eu"], net["us"])
    await net.wait(200)
    net["eu"].broker.queues["control.eu"].force_full = False
    await net.wait(35)
    assert net.status(message) == ("drained", "")


@pytest.mark.parametrize("delay", ["queued", "in-flight"])
@scenario(PAIR)
async def test_a_message_follows_a_host_into_its_senders_region(net, delay):
    await net.move_laptop(net["us"])
    if delay == "queued":
        net.wire("eu", "us").state = "cut"
    net.stall(Lane.DATA, "out", 20)
    message = await net.send(net["eu"], net.laptop)
    await net.move_laptop(net["eu"])
    net.wire("eu", "us").state = "up"
    assert await net.outcome(message) == ("drained", "")


@scenario(PAIR)
async def test_a_backlog_follows_a_renamed_region(net):
    net.wire("eu", "us").state = "cut"
    message = await net.send(net["eu"], net["us"])
    rename(net["us"])
    net["america"], net.wires["eu", "america"] = net["us"], Wire(0.01)
    net["eu"].configure_links(region="america")
    assert await net.outcome(message) == ("drained", "")


@scenario(PAIR)
async def test_a_duplicate_that_meets_a_full_inbox_does_not_fail_the_original(net):
    await net.move_laptop(net["us"])
    await net.move_laptop(None)
    net.stall(Lane.CONTROL, "in", 5)
    message = await net.send(net["eu"], net.laptop)
    (name,) = bound_queues(net["us"], message.to.gid)
    net["us"].broker.queues[name].force_full = True
    net["eu"].crash_relay(1)
    await net.wait(30)
    assert (net.count("us", "SEND"), net.status(message)) == (2, ("confirmed", ""))
    await net.move_laptop(net["us"])
    assert await net.outcome(message) == ("drained", "")


@pytest.mark.parametrize("restarts", [False, True])
@scenario(PAIR)
async def test_a_message_whose_acknowledgement_was_lost_is_not_reported_as_expired(net, restarts):
    net.stall(Lane.CONTROL, "in", 5)
    message = await net.send(net["eu"], net["us"], 200)
    net.wire("eu", "us").state = "cut"
    if restarts:
        net["eu"].crash_relay(1)
    await net.wait(300)
    assert net.status(message)[0] == "unknown"
    net.wire("eu", "us").state = "up"
    assert await net.outcome(message) == ("drained", "")
