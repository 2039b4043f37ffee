"""Attach time, memory and idle CPU of a host with a thousand agents.

Each inbox needs three broker round trips: declare, bind and consume. Heartbeats are per host, so idle agents use almost
no CPU.
"""

import contextlib
import pathlib
import time
from collections.abc import Iterator

import psutil

from fleettrio.bench.context import Context
from fleettrio.bench.hop_result import cpu_s
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Goal, Row, at_most, single_round
from fleettrio.schema import Attach
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until

ENTITIES = 1_000
_IDLE_S = 20.0
_TIMEOUT_S = 120.0
_POLL_S = 0.5
_ROWS: tuple[tuple[str, str, str, Goal], ...] = (
    ("G9", f"attach {ENTITIES} agents and open their inboxes", "s", at_most(15)),
    ("G9.memory", f"memory of a daemon with {ENTITIES} agents", "MiB", at_most(150)),
    ("G9.idle", f"CPU of a daemon with {ENTITIES} idle agents, share of a core", "%", at_most(2)),
)


def measure_many_agents(context: Context) -> Iterator[Row]:
    yield from single_round(_ROWS, lambda: _measure_new_host(context))


def _measure_new_host(context: Context) -> tuple[float, float, float]:
    with Fleet(context.broker(), "alpha", fleet_id="bench", more="") as fleet:
        return _one_round(context, fleet["alpha"])


def _one_round(context: Context, host: Host) -> tuple[float, float, float]:
    began = time.monotonic()
    with host.client() as client:
        for number in range(ENTITIES):
            if number % 100 == 0:
                context.progress.step("attaching agents", number, ENTITIES)
            client.call("attach", Attach(name=f"a{number}", takes="pull"))
    context.progress.step("waiting for their inboxes")
    wait_until(f"{ENTITIES} open inboxes", lambda: are_open(host, ENTITIES), _TIMEOUT_S, is_measured=True)
    attached = time.monotonic() - began
    context.progress.step(f"idling for {_IDLE_S:.0f} s")
    time.sleep(_IDLE_S / 4)  # Let presence updates and store maintenance finish.
    spent, before = cpu_s(host.pid), time.monotonic()
    time.sleep(_IDLE_S)
    idle = (cpu_s(host.pid) - spent) / (time.monotonic() - before)
    if (listed := len(host.status().fleet.agents)) <= ENTITIES:
        raise MeasurementFailed(f"the host lists only {listed} of {ENTITIES + 1} agents")
    return attached, rss_mib(host.pid), 100 * idle


def rss_mib(pid: int, *, peak: bool = False) -> float:
    """Return the current or peak resident memory of a process in MiB. Only Linux reports the peak."""
    if not peak:
        return psutil.Process(pid).memory_info().rss / 2**20
    with contextlib.suppress(FileNotFoundError):
        for line in pathlib.Path(f"/proc/{pid}/status").read_text().splitlines():
            if line.startswith("VmHWM:"):
                return int(line.split()[1]) / 1024
    raise MeasurementFailed(f"the system does not report the peak memory of process {pid}")


def are_open(host: Host, agents: int) -> bool:
    """Check whether all inboxes are open. Poll slowly: listing every agent would delay the daemon's work."""
    if open_inboxes(host) > agents:
        return True
    time.sleep(_POLL_S)
    return False


def open_inboxes(host: Host) -> int:
    return sum(agent.inbox == "open" for agent in host.status().fleet.agents)
