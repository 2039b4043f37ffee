"""A large file survives the death of each process on its way, in bounded memory and with little repetition."""

import contextlib
import subprocess
import time
from types import SimpleNamespace

import pytest

from fleettrio._util.files import list_names
from fleettrio.bench.benchmarks.many_agents import rss_mib
from fleettrio.testing.bridge import bridge_command, root_of
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.rendezvous import BRIDGE, RendezvousProcess
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.bridged import BridgedFleet
from tests.support.e2e.calls import attach, call, wait_ping, wait_state
from tests.support.e2e.files import MIB, send_file, size_below, take_digests, transferred, wait_arrived

MAX_REPEATED = 32 * MIB
MAX_GROWTH_MIB = 50
SIZE = 96 * MIB
"""Large enough to exceed those limits if each restart began the file again, or a daemon held it in memory."""
TIMERS = "[timers]\nbeat_s = 2\n"
BITS_PER_S = 60e6
"""Slow enough that the file cannot arrive between two steps of a test."""


class Meter(Proxy):
    """A proxy that counts the bytes in its busier direction."""

    def __init__(self, port):
        super().__init__(port, self._counter)
        self.throttle(up=BITS_PER_S, down=BITS_PER_S)
        self._sizes = {True: [], False: []}

    def _counter(self, is_upload):
        return lambda data: self._sizes[is_upload].append(len(data))

    @property
    def total(self):
        return max(map(sum, self._sizes.values()))


@contextlib.contextmanager
def slowed(meters):
    """Keep the file from getting far during a restart, however long that takes."""
    for meter in meters:
        meter.throttle(up=BITS_PER_S / 15, down=BITS_PER_S / 15)
    yield
    for meter in meters:
        meter.throttle(up=BITS_PER_S, down=BITS_PER_S)


def daemon(host):
    return SimpleNamespace(kill=host.kill, start=host.up)


def wait_progress(host, msg_id, size):
    """Wait for `size` bytes in steps, so that only a stall times out."""
    for step in (*range(0, size, 4 * MIB), size):
        wait_arrived(host, msg_id, step)


def transfer(fleet, sender, recipient, processes, meters, expansion=1.0):
    """Send the file, and kill and restart the processes in turn. `expansion` is the overhead of the encoding."""
    token = attach(recipient, "reader", seen_from=sender)
    before = {host: rss_mib(host.pid) for host in fleet}
    growth = []

    def note_memory():
        growth.extend((rss_mib(host.pid, peak=True) - before[host], host.name) for host in fleet)

    msg_id, digest = send_file(sender, f"reader@{recipient.name}", SIZE)
    wait_progress(recipient, msg_id, 1)
    wait_ping(sender, recipient.name)
    for number, process in enumerate(processes, 1):
        wait_progress(recipient, msg_id, number * SIZE // (len(processes) + 2))
        with slowed(meters):
            assert transferred(recipient, msg_id) < SIZE
            note_memory()
            process.kill()
            process.start()
    wait_progress(recipient, msg_id, SIZE)
    assert take_digests(recipient, token) == [(msg_id, digest)]
    note_memory()
    wait_state(sender, msg_id, "drained")
    wait_ping(sender, recipient.name)
    repeated = max(meter.total for meter in meters) / expansion - SIZE
    assert 0 <= repeated <= len(processes) * MAX_REPEATED
    assert [(mib, name) for mib, name in growth if mib >= MAX_GROWTH_MIB] == []
    assert [size_below(host.paths.files_dir) // MIB for host in (sender, recipient)] == [SIZE // MIB] * 2


def connect_through(host, proxy, broker):
    """Restart a host so that it reaches its broker through a proxy."""
    host.stop()
    config = host.paths.config_file
    config.write_text(config.read_text().replace(f":{broker.port}/", f":{proxy.port}/"))
    host.up()


@contextlib.contextmanager
def metered(broker, *hosts):
    with contextlib.ExitStack() as stack:
        meters = [stack.enter_context(Meter(broker.port)) for _ in hosts]
        for host, meter in zip(hosts, meters, strict=True):
            connect_through(host, meter, broker)
        yield meters


def test_by_broker(broker):
    with Fleet(broker, "alpha", "beta", more=TIMERS) as fleet, metered(broker, *fleet.hosts.values()) as meters:
        alpha, beta = fleet.hosts.values()
        transfer(fleet, alpha, beta, [daemon(alpha), daemon(beta), broker], meters)


def test_by_relays(broker):
    regions = Region("east", ["alpha"]), Region("west", ["beta"], "east")
    with (
        RegionFleet(broker, *regions, proxied=False, settings={"probe_s": 2}, more=TIMERS) as fleet,
        metered(broker, fleet["alpha"], fleet["beta"]) as meters,
    ):
        transfer(fleet, fleet["alpha"], fleet["beta"], [*map(daemon, fleet.hosts.values()), broker], meters)


class Courier:
    """A context manager that runs a host's courier through a proxy."""

    def __init__(self, host, rendezvous, proxy):
        url = rendezvous.url.replace(f":{rendezvous.port}/", f":{proxy.port}/")
        bridge_command(host, "init", "--rendezvous", url, "--ca-file", str(rendezvous.ca_file))
        self._host = host

    def start(self):
        self._process = subprocess.Popen([*BRIDGE, "run"], env=self._host.env, stdin=subprocess.DEVNULL)

    def kill(self):
        with self._process:
            self._process.kill()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.kill()


def test_by_bridge(tmp_path):
    with contextlib.ExitStack() as stack:
        rendezvous = stack.enter_context(RendezvousProcess(tmp_path))
        fleet = stack.enter_context(BridgedFleet(None, "near", "far"))
        near, far = hosts = fleet.hosts.values()
        meters = [stack.enter_context(Meter(rendezvous.port)) for _ in hosts]
        couriers = [stack.enter_context(Courier(host, rendezvous, m)) for host, m in zip(hosts, meters, strict=True)]
        transfer(fleet, near, far, [daemon(near), daemon(far), *couriers, rendezvous], meters, (4 / 3) ** 2)
        roots = [root_of(host) for host in hosts]
        wait_until("no chunk is left", lambda: max(size_below(root.path) for root in roots) < MIB)
        assert max(len(list_names(root.receipts)) for root in roots) < 200
        assert size_below(tmp_path) < SIZE / 2


@pytest.mark.timing
def test_pings_take_under_a_second_during_a_transfer(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet.hosts.values()
        msg_id, _ = send_file(alpha, "human@beta", 48 * MIB)
        seconds = []
        while transferred(beta, msg_id) != 48 * MIB and sum(seconds) < 60:
            started = time.monotonic()
            assert call(alpha, "ping", target="beta").trusts_us
            seconds.append(time.monotonic() - started)
        assert len(seconds) >= 5
        assert max(seconds) < 1
