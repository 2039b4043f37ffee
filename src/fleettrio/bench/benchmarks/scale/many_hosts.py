"""Cost of tracking presence in a large fleet: 200 hosts with 20 agents each, every host with its own key.

`fleettrio.bench.beats` simulates the remote hosts on the same broker. The measured daemon has default settings and
starts with an empty roster once all of them are sending heartbeats.
"""

from __future__ import annotations

import contextlib
import functools
import sys
import time
from collections.abc import Iterator

import msgspec

from fleettrio._util.wallclock import WallClock
from fleettrio.bench.beats import Task, seed_of
from fleettrio.bench.context import Context
from fleettrio.bench.hop_result import cpu_s
from fleettrio.bench.processes import run_process, wait_ready
from fleettrio.bench.results import Row, at_most, single_round
from fleettrio.identity.owner import add_host
from fleettrio.identity.private_files import write_private
from fleettrio.ids import FleetId, HostId
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host, clean_environment
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.fleet import DEFAULT_GRANTS, HostKey
from fleettrio.wire.signing import Signer

__all__ = ("measure_many_hosts",)

HOSTS, ENTITIES = 200, 20
_PROGRAMS = 4
_FLEET = "bench"
_MEASURE_S = 20.0
_POLL_S = 0.2
_TIMEOUT_S = 60.0
_ROWS = (
    ("G10", f"CPU to track {HOSTS} hosts × {ENTITIES} agents, share of a core", "%", at_most(10)),
    ("G10.settle", f"discover {HOSTS * ENTITIES:,} agents after connecting", "s", at_most(3)),
)


def measure_many_hosts(context: Context) -> Iterator[Row]:
    yield from single_round(_ROWS, lambda: _one_round(context))


def _one_round(context: Context) -> tuple[float, float]:
    """Return the CPU use as a percentage of one core, and the seconds until the roster is complete."""
    names = [f"h{number}" for number in range(HOSTS)]
    with contextlib.ExitStack() as stack:
        fleet = stack.enter_context(Fleet(context.broker(), "alpha", fleet_id=_FLEET, more=""))
        host = fleet["alpha"]
        host.stop()
        context.progress.step(f"adding {HOSTS} hosts to the fleet")
        for name in names:
            key = Signer(FleetId(_FLEET), HostId(name), 1, seed_of(name)).public_key
            add_host(host.paths, HostKey(HostId(name), 1, key), DEFAULT_GRANTS, WallClock({}).wall())
        password = context.folder / "guest.password"
        write_private(password, b"guest\n", replace=True)
        for number in range(_PROGRAMS):
            context.progress.step("starting the simulated hosts", number, _PROGRAMS)
            task = Task(
                uri=fleet.uri(),
                user="guest",
                password_file=str(password),
                fleet_id=_FLEET,
                hosts=names[number::_PROGRAMS],
                entities=ENTITIES,
            )
            command = [sys.executable, "-P", "-m", "fleettrio.bench.beats"]
            wait_ready(stack.enter_context(run_process(command, msgspec.json.encode(task), clean_environment())))
        context.progress.step("starting the daemon")
        settled = _settle(host)
        context.progress.step(f"receiving heartbeats for {_MEASURE_S:.0f} s")
        spent, before = cpu_s(host.pid), time.monotonic()
        time.sleep(_MEASURE_S)
        share = (cpu_s(host.pid) - spent) / (time.monotonic() - before)
        host.stop()
    return 100 * share, settled


def _settle(host: Host) -> float:
    host.up(broker=("connected",))
    began = time.monotonic()
    wait_until("all agents are known", functools.partial(_are_known, host), _TIMEOUT_S, is_measured=True)
    return time.monotonic() - began


def _are_known(host: Host) -> bool:
    """Check whether the roster is complete. Poll slowly: listing every agent costs more than tracking them."""
    if len(host.status().fleet.agents) > HOSTS * ENTITIES:
        return True
    time.sleep(_POLL_S)
    return False
