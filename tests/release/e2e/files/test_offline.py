"""Files cross between hosts that are never online together."""

import shutil

import pytest

from fleettrio.testing.bridge import bridge_command, carry_files, couriers, root_of
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.rendezvous import RendezvousProcess
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.bridged import BridgedFleet
from tests.support.e2e.calls import attach, call, outcome, send, take_ids, wait_state
from tests.support.e2e.files import MIB, received_size, send_file, size_below, take_digests, transferred, wait_arrived

ROUTES = {
    "broker": lambda broker: Fleet(broker, "alpha", "beta"),
    "relays": lambda broker: RegionFleet(
        broker, Region("east", ["alpha"]), Region("west", ["beta"], "east"), proxied=False
    ),
}


@pytest.mark.parametrize("route", ROUTES)
def test_file_waits_at_the_broker(broker, route):
    with ROUTES[route](broker) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        token = attach(beta, "reader", seen_from=alpha)
        beta.stop()
        msg_id, digest = send_file(alpha, "reader@beta", 5 * MIB)
        alpha.kill()
        beta.up()
        assert take_digests(beta, token) == [(msg_id, digest)]
        beta.stop()
        alpha.up()
        wait_state(alpha, msg_id, "drained")


@pytest.fixture
def bridged():
    """Return `near`, `far` and the token of `reader@far`. No courier is running."""
    with BridgedFleet(None, "near", "far") as fleet:
        near, far = fleet.hosts.values()
        token = attach(far, "reader")
        wait_until("near lists the reader", lambda: carry_files(far, near) or near.agent("reader@far"))
        yield near, far, token


def assert_no_chunk_is_kept(*hosts):
    wait_until("the bridge keeps no chunk", lambda: all(size_below(root_of(host).path) < 100_000 for host in hosts))


def test_file_waits_at_the_rendezvous(bridged, tmp_path):
    near, far, token = bridged
    far.stop()
    sent = send_file(near, "reader@far", 5 * MIB)
    near.kill()
    with RendezvousProcess(tmp_path) as rendezvous:
        with couriers(rendezvous, near):
            assert_no_chunk_is_kept(near)
        far.up()
        with couriers(rendezvous, far):
            assert take_digests(far, token) == [sent]
    assert_no_chunk_is_kept(far)


def test_one_export_carries_a_message_and_its_file(bridged):
    near, far, token = bridged
    sent = send_file(near, "reader@far", 5 * MIB)
    near.kill()
    carry_files(near, far)
    assert take_digests(far, token) == [sent]
    assert_no_chunk_is_kept(near, far)


def carry_both_ways_until_complete(near, far, msg_id, size):
    def is_complete():
        carry_files(far, near)
        carry_files(near, far)
        return transferred(far, msg_id) == size

    wait_until("the file is complete", is_complete)


def test_large_file_is_carried_in_round_trips(bridged):
    near, far, token = bridged
    msg_id, digest = send_file(near, "reader@far", 20 * MIB)
    carry_both_ways_until_complete(near, far, msg_id, 20 * MIB)
    assert take_digests(far, token) == [(msg_id, digest)]


def test_lost_chunks_are_requested_again(bridged, tmp_path):
    near, far, token = bridged
    msg_id, digest = send_file(near, "reader@far", MIB)
    bridge_command(near, "export", "far", "--out", str(tmp_path / "stick"))
    shutil.rmtree(tmp_path / "stick")
    near.stop()  # a daemon ignores requests for chunks that it has just sent
    near.up()
    bridge_command(near, "export", "far", "--out", str(tmp_path / "stick"), "--again")
    bridge_command(far, "apply-file", str(tmp_path / "stick"))
    wait_arrived(far, msg_id)
    carry_both_ways_until_complete(near, far, msg_id, MIB)
    assert take_digests(far, token) == [(msg_id, digest)]


def test_files_of_a_cancelled_message_never_leave_the_spool(bridged):
    near, far, token = bridged
    cancelled, _ = send_file(near, "reader@far", MIB)
    call(near, "cancel", id=cancelled)
    assert_no_chunk_is_kept(near)
    later = send(near, "reader@far").msg_id
    carry_files(near, far)
    assert take_ids(far, token) == [later]
    wait_until("it is recalled", lambda: carry_files(far, near) or outcome(near, cancelled)[0] == "recalled")
    assert received_size(far) == 0
