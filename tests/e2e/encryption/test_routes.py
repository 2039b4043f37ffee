"""No broker, relay, courier or rendezvous can read a message, and each carries the largest one."""

import contextlib
import os
import shutil
import sqlite3

import pytest

from fleettrio.daemon.regions.routing.topology import RELAY
from fleettrio.testing.bridge import carry_files, connect, couriers, root_of
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.rendezvous import RendezvousProcess
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, send, take, view, wait_state
from tests.support.e2e.files import take_digests
from tests.support.e2e.markers import (
    PRIVATE_KINDS,
    PROFILE,
    MarkedFile,
    allow_spawn,
    exchange_markers,
    found_in,
    marker,
)
from tests.support.e2e.wiretap import TappedBroker, decoded

DEFAULT_LIMIT, HIGHEST_LIMIT = 256 * 1024, 1024 * 1024


class Routes(RegionFleet):
    """alpha reaches beta through their broker, gamma through two relays, and far through the bridge."""

    def __init__(self, broker):
        regions = Region("east", ["alpha", "beta", "far"]), Region("west", ["gamma"], "east")
        super().__init__(broker, *regions, proxied=False, more=PROFILE)

    def _join(self):
        super()._join()
        allow_spawn(self, self.relay("east"), self["alpha"])
        self["far"].configure(more=PROFILE)
        connect(self["alpha"], self["far"])

    def wait_heard(self, *_):
        super().wait_heard(*(host for host in self.hosts.values() if host.name != "far"))


@pytest.fixture(scope="module")
def tap(broker):
    with TappedBroker(broker) as tap:
        yield tap


@pytest.fixture(scope="module")
def rendezvous(tmp_path_factory):
    with RendezvousProcess(tmp_path_factory.mktemp("rendezvous")) as rendezvous:
        yield rendezvous


@pytest.fixture(scope="module")
def fleet(tap, rendezvous):
    with Routes(tap) as fleet, couriers(rendezvous, fleet["alpha"]):
        yield fleet


@pytest.fixture
def far_courier(fleet, rendezvous):
    with couriers(rendezvous, fleet["far"]):
        yield


@pytest.mark.parametrize("name", ["beta", "gamma"], ids=["broker", "relays"])
def test_brokers_and_links_carry_only_the_public_marker(fleet, tap, name, tmp_path):
    earlier = set(tap.published())
    markers = exchange_markers(fleet["alpha"], fleet[name], tmp_path)
    assert found_in(tap.readable(), markers) == {"name"}
    published = [item for item in tap.published() if item not in earlier and item.envelope]
    assert {item.envelope.kind for item in published if item.envelope.sealed} == PRIVATE_KINDS
    assert not [item for item in published if item.envelope.kind in PRIVATE_KINDS and not item.envelope.sealed]
    if name == "gamma":
        links = b"".join(item.body for item in published if item.exchange == RELAY)
        assert all(item.body in links for item in published if item.envelope.kind == "SEND")


def test_parcels_carry_only_the_public_marker(fleet, far_courier, tmp_path):
    hosts = fleet["alpha"], fleet["far"]
    markers = exchange_markers(*hosts, tmp_path)
    files = []
    for file in (file for host in hosts for file in root_of(host).path.rglob("*")):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):  # the couriers are moving files
            files.append(file.read_bytes())
    assert found_in(decoded(b"\0".join(files)), markers) == {"name"}
    assert {kind for kind in PRIVATE_KINDS if f'"{kind}"'.encode() in b"".join(files)} == PRIVATE_KINDS


def stored_items(rendezvous, folder):
    for file in rendezvous.folder.glob("store.db*"):
        shutil.copy(file, folder)
    with contextlib.closing(sqlite3.connect(folder / "store.db")) as store:
        return b"\0".join(body for (body,) in store.execute("SELECT body FROM item"))


@pytest.mark.release
def test_the_rendezvous_stores_only_the_public_marker(fleet, rendezvous, tmp_path):
    alpha, markers = fleet["alpha"], {"name": marker(), "body": marker()}
    carry_files(fleet["far"], alpha)
    wait_until("alpha knows far", lambda: alpha.agent("human@far"))
    attach(alpha, markers["name"])
    msg_id = send(alpha, "human@far", markers["body"]).msg_id
    wait_until("the rendezvous has the message", lambda: view(alpha, msg_id).bridge == "accepted")
    wait_until("it has the directory", lambda: found_in(decoded(stored_items(rendezvous, tmp_path)), markers))
    stored = decoded(stored_items(rendezvous, tmp_path))
    assert (msg_id.encode() in stored, found_in(stored, markers)) == (True, {"name"})


@pytest.mark.release_variants
@pytest.mark.parametrize("name", ["gamma", "beta"], ids=["relays", "broker"])
def test_brokers_and_links_cannot_read_a_file(fleet, tap, name):
    alpha, file = fleet["alpha"], MarkedFile(fleet["alpha"])
    token = attach(fleet[name], "file-reader", seen_from=alpha)
    sent = send(alpha, f"file-reader@{name}", "", files=file.files)
    assert take_digests(fleet[name], token) == [(sent.msg_id, file.digest)]
    wait_state(alpha, sent.msg_id, "drained")
    assert all(tap.wait_published(kind=kind, trace_id=sent.trace_id).envelope.sealed for kind in ("CHUNK", "WANT"))
    assert not file.is_revealed_by(tap.readable())


@pytest.mark.release
def test_neither_parcels_nor_the_rendezvous_reveal_a_file(fleet, rendezvous, tmp_path):
    alpha, far = fleet["alpha"], fleet["far"]
    carry_files(far, alpha)
    wait_until("alpha knows far", lambda: alpha.agent("human@far"))
    pushed, spooled = MarkedFile(alpha), MarkedFile(far)
    send(alpha, "human@far", "", files=pushed.files)
    wait_until("it has the chunks", lambda: decoded(stored_items(rendezvous, tmp_path)).count(b'"CHUNK"') >= 3)
    assert not pushed.is_revealed_by(decoded(stored_items(rendezvous, tmp_path)))

    with couriers(rendezvous, far):
        wait_until("far knows alpha", lambda: far.agent("human@alpha"))
    send(far, "human@alpha", "", files=spooled.files)
    parcels = b"\0".join(file.read_bytes() for file in root_of(far).outbox("fleettrio").glob("new/*.md"))
    assert (parcels.count(b'"CHUNK"'), spooled.is_revealed_by(decoded(parcels))) == (3, False)


@pytest.mark.release
def test_a_body_of_exactly_the_limit_takes_every_route(fleet, far_courier):
    alpha, recipients = fleet["alpha"], [fleet[name] for name in ("beta", "gamma", "far")]
    tokens = {host: attach(host, "reader", seen_from=alpha) for host in recipients}

    def assert_delivered(size):
        for host, token in tokens.items():
            msg_id = send(alpha, f"reader@{host.name}", body := os.urandom(size)).msg_id
            assert [message.body == body for message in take(host, token)] == [True]
            wait_state(alpha, msg_id, "drained")

    def raise_limit(*hosts):
        for host in hosts:
            host.stop()
            host.begin({"FLEETTRIO_LIMITS_BODY_BYTES": str(HIGHEST_LIMIT)})
        for host in hosts:
            host.wait_broker("standalone", "connected")

    assert_delivered(DEFAULT_LIMIT)
    raise_limit(alpha)
    for host in recipients:  # the room that encryption needs does not raise the recipient's limit
        msg_id = send(alpha, f"reader@{host.name}", b"x" * (DEFAULT_LIMIT + 1)).msg_id
        wait_until(f"{host.name} refuses it", lambda host=host: host.status().refused)
        wait_state(alpha, msg_id, "failed")  # or the host could get it again after its restart
    raise_limit(*recipients)
    assert_delivered(HIGHEST_LIMIT)
