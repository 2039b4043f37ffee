"""Rotations and revocations while a link is down. The checker fails a run in which a valid message is refused."""

import pytest

from fleettrio.core.model.tiers import Lane
from fleettrio.daemon.regions.routing.fleet_sync import HOLD_S
from fleettrio.daemon.regions.routing.model import Connection
from fleettrio.daemon.regions.routing.status import describe_relay
from fleettrio.wire.fleetfile import read_fleet, sign_fleet
from fleettrio.wire.relay import FleetSync
from tests.sim.regions.member import signed
from tests.sim.regions.scenario import LINE, PAIR, TRIANGLE, scenario


async def cut(net, *pair, seconds=25):
    net.wire(*pair).state = "cut"
    await net.wait(seconds)


def link_reasons(region):
    return {link.region: link.reason for link in describe_relay(region.relay, {}, {}).links}


@pytest.mark.parametrize(("rotating", "retire"), [("eu", False), ("eu", True), ("world", True), ("laptop", True)])
@scenario(LINE)
async def test_a_new_key_precedes_its_messages_in_every_region(net, rotating, retire):
    await net.move_laptop(net["eu"])
    await cut(net, "eu", "world", seconds=25 if rotating == "laptop" else 100)  # link state expires after 90 s
    host = net.get(rotating, net.laptop)
    await host.rotate(retire=retire)
    far = net["eu" if rotating == "world" else "us"]
    sent = [await net.send(host, far), await net.send(far, host)]
    net["us"].relay_process.sessions[Connection("world", Lane.CONTROL)].stall("in", 8)  # so that data can overtake
    net.wire("eu", "world").state = "up"
    if retire:  # the far host could only seal for the old key
        assert await net.outcome(sent[1]) == ("failed", f"refused: undecryptable at {rotating}")
        await net.retry(sent[1])
    assert [await net.outcome(message) for message in sent] == [("drained", "")] * 2
    assert [region.problems for region in net.values()] == [[]] * 3


@scenario(PAIR)
async def test_conflicting_files_are_exchanged_although_each_relay_refuses_the_other(net):
    await cut(net, "eu", "us")
    before = net.fleet
    await net["eu"].rotate(retire=True)
    net.fleet = before
    await net["us"].rotate(retire=True)
    net.wire("eu", "us").state = "up"
    early = await net.send(net["eu"], net["us"])
    assert await net.outcome(early) == ("failed", "refused: undecryptable at us")  # so its signature was accepted
    assert await net.delivers(net["eu"], net["us"])
    assert net["eu"].fleet.conflicts == net["us"].fleet.conflicts == (2, 2)


@scenario(PAIR)
async def test_a_relay_fetches_the_file_before_it_refuses_a_local_key(net):
    await net.move_laptop(net["eu"])
    net["eu"].install_s = 1_000
    await net.laptop.rotate()
    assert await net.delivers(net.laptop, net["us"])


@pytest.mark.parametrize("seconds", [0, 25], ids=["in-flight", "queued"])
@pytest.mark.parametrize("owner", ["eu", "us"])
@scenario(LINE)
async def test_nothing_from_or_to_a_revoked_host_crosses_a_returning_link(net, owner, seconds):
    await net.move_laptop(net["us"])
    net.world.history.record_fault("untrusted", "laptop")
    net.wire("eu", "world").state = "silent"
    await net.wait(seconds)
    to_revoked, from_revoked = await net.send(net["eu"], net.laptop), await net.send(net.laptop, net["eu"])
    other = await net.send(net["eu"], net["us"])
    net[owner].revoke(net.laptop)
    await net.wait(1)
    net.wire("eu", "world").state = "up"
    assert await net.outcome(other) == ("drained", "")
    assert (net.count("us", "SEND"), net.count("eu", "SEND")) == (1, 0)
    assert not any(queue.ready for name, queue in net["eu"].broker.queues.items() if name.startswith("relay.us"))
    if seconds:
        assert net.status(to_revoked) == ("failed", "host-revoked")
        assert net.status(from_revoked) == ("failed", "refused: revoked at us")
    else:  # for all that the relays know, a copy has arrived, and a revoked host cannot ask
        assert "failed" not in (net.status(to_revoked)[0], net.status(from_revoked)[0])
        del net.world.history.messages[from_revoked.number, from_revoked.to.gid]


@scenario(PAIR)
async def test_a_relay_remembers_the_agents_of_a_removed_host(net):
    await net.move_laptop(net["us"])
    await cut(net, "eu", "us")
    message = await net.send(net["eu"], net.laptop)
    net["us"].revise(hosts={name: net.fleet.hosts[name] for name in net}, revoked=frozenset({("laptop", 1)}))
    net.world.history.record_fault("untrusted", "laptop")
    await net.wait(100)
    net["us"].crash_relay(1)
    await net.wait(2)
    assert net["us"].relay.bindings.region_of("laptop") == ""
    assert net["us"].relay.bindings.is_revoked(message.to.gid)
    net.wire("eu", "us").state = "up"
    await net.wait(15)
    assert (net.status(message), net.count("us", "SEND")) == (("failed", "host-revoked"), 0)


@scenario(TRIANGLE)
async def test_a_revoked_relay_loses_its_links_at_once_and_learns_why(net):
    net["eu"].revoke(net["world"])
    await net.wait(2)
    assert net.route("eu", "us") == ("detour", "eu us")
    assert [link_reasons(net[name])["world"] for name in ("eu", "us")] == ["neighbour-refused"] * 2
    await net.wait(25)
    assert set(link_reasons(net["world"]).values()) == {"refused-by-neighbour"}
    assert await net.delivers(net["eu"], net["us"])


@scenario(PAIR)
async def test_traffic_resumes_if_a_relay_cannot_install_the_file(net):
    net["us"].can_install = False
    net["eu"].revise()
    await net.wait(1)
    message = await net.send(net["eu"], net["us"])
    await net.wait(HOLD_S - 5)
    assert net.count("eu", "SEND") == net.count("us", "SEND") == 0
    assert await net.outcome(message) == ("drained", "")
    assert net["eu"].problems == ["fleet-file-differs"]


@scenario(PAIR)
async def test_only_a_newer_file_of_the_owner_is_published(net):
    older = signed(net.fleet)
    net["eu"].revise()
    await net.wait(2)
    count = len(net["us"].broker.fleet_files)
    for file in (older, sign_fleet(read_fleet(older, pinned_owner=None), bytes(32)), b"junk"):
        net["eu"].relay.links.send_along(FleetSync(region="eu", file=file), ("eu", "us"))
    await net.wait(2)
    assert (len(net["us"].broker.fleet_files), net["us"].problems) == (count, ["other-fleet"])
