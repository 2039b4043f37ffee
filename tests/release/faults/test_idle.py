"""Idle daemons use little CPU and memory."""

import functools
import os
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from fleettrio.schema import Attach
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until
from tests.faults.pair import ROUNDS

ENTITIES = 20
WINDOW_S = 60.0 if ROUNDS >= 20 else 10.0
SETTLE_S = 30.0 if ROUNDS >= 20 else 5.0
MAX_CPU, MAX_RSS_MIB = 0.02, 120
_TICKS = os.sysconf("SC_CLK_TCK")


def _cpu_s(pid: int) -> float:
    """Return the CPU time that a process has used, in seconds."""
    stat = Path(f"/proc/{pid}/stat").read_text()
    user, system = stat[stat.rindex(")") + 2 :].split()[11:13]
    return (int(user) + int(system)) / _TICKS


def _rss_mib(pid: int) -> float:
    status = Path(f"/proc/{pid}/status").read_text()
    line = next(line for line in status.splitlines() if line.startswith("VmRSS:"))
    return int(line.split()[1]) / 1024


def _wait(seconds: float) -> None:
    """Sleep for a fixed time, because idle time is the subject of the measurement."""
    time.sleep(seconds)


def _attach_entities(host: Host) -> None:
    with host.client() as client:
        for number in range(ENTITIES):
            command = ["cat"] if number % 2 else []
            client.call("attach", Attach(name=f"{host.name}-{number}", command=command))


def _lists_all_entities(host: Host) -> bool:
    return len(host.status().fleet.agents) == 2 * (ENTITIES + 1)  # each host also has an operator


def _cpu_usage(hosts: list[Host]) -> list[float]:
    """Measure the fraction of a core that each idle daemon uses."""
    before = [_cpu_s(host.pid) for host in hosts]
    started = time.monotonic()
    _wait(WINDOW_S)
    elapsed = time.monotonic() - started
    return [(_cpu_s(host.pid) - cpu) / elapsed for host, cpu in zip(hosts, before, strict=True)]


@pytest.mark.timing
def test_idle_daemons_stay_within_cpu_and_memory_limits(broker: BrokerNode, report: Callable[[str], None]) -> None:
    with Fleet(broker, "alpha", "beta", more="") as fleet:  # use the default heartbeat interval
        hosts = list(fleet.hosts.values())
        for host in hosts:
            _attach_entities(host)
        for host in hosts:
            wait_until(f"{host.name} lists all entities", functools.partial(_lists_all_entities, host))
        _wait(SETTLE_S)
        used = _cpu_usage(hosts)
        rss = [_rss_mib(host.pid) for host in hosts]
    figures = ", ".join(f"{u:.2%} of a core, {m:.0f} MiB" for u, m in zip(used, rss, strict=True))
    report(f"idle for {WINDOW_S:.0f} s: {figures}")
    assert max(used) < MAX_CPU, figures
    assert max(rss) < MAX_RSS_MIB, figures
