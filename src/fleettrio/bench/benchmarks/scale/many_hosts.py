"""Cost of tracking presence in a large fleet: 200 hosts with 20 agents each, every host with its own key.

`fleettrio.bench.beats` simulates the remote hosts on the same broker. The measured daemon has default settings and
starts with an empty roster once all of them are sending heartbeats.

The cost grows with the hosts, because each heartbeat is a separate delivery with its own signature.
"""

import contextlib
import functools
import sys
import time
from collections.abc import Iterator, Sequence

import msgspec

from fleettrio._util.wallclock import WallClock
from fleettrio.bench.beats import Task, seed_of
from fleettrio.bench.context import Context
from fleettrio.bench.hop_result import cpu_s
from fleettrio.bench.processes import MeasurementFailed, run_process, wait_ready
from fleettrio.bench.results import Row, at_most, failed_row, row
from fleettrio.bench.samples import Samples
from fleettrio.core.fleet.peer_records import MAX_LAG_MS
from fleettrio.core.fleet.roster import HEARTBEAT_INTERVAL_S
from fleettrio.errors import FleetTrioError
from fleettrio.identity.owner import add_host
from fleettrio.identity.private_files import write_private
from fleettrio.ids import FleetId, HostId
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host, clean_environment
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.fleet import DEFAULT_GRANTS, HostKey
from fleettrio.wire.signing import Signer

HOSTS, ENTITIES = 200, 20
_PROGRAMS = 4
_FLEET = "bench"
_MEASURE_S = MAX_LAG_MS / 1000
"""Long enough to include the periodic commit of all peers."""
_POLL_S = 0.2
_TIMEOUT_S = 60.0
_CPU = ("G10", f"CPU to track {HOSTS} hosts × {ENTITIES} agents, share of a core", "%")
_SETTLE = ("G10.settle", f"discover {HOSTS * ENTITIES:,} agents after connecting", "s")
_SETTLE_GOAL = at_most(3)


def measure_many_hosts(context: Context) -> Iterator[Row]:
    try:
        settled, (broker, ours) = _one_round(context)
    except FleetTrioError as error:
        yield failed_row(*_CPU, str(error))
        yield failed_row(*_SETTLE, str(error), goal=_SETTLE_GOAL)
        return
    yield row(*_CPU, Samples((ours,)), fsync="FULL", notes=[f"the broker used {broker:.1f} % of a core"])
    yield row(*_SETTLE, Samples((settled,)), goal=_SETTLE_GOAL, fsync="FULL")


def _one_round(context: Context) -> tuple[float, list[float]]:
    """Return the seconds until the roster is complete, and the CPU percentages of the broker and of the daemon."""
    names = [f"h{number}" for number in range(HOSTS)]
    with contextlib.ExitStack() as stack:
        fleet = stack.enter_context(Fleet(context.broker(), "alpha", fleet_id=_FLEET, more=""))
        host = fleet["alpha"]
        host.stop()
        context.progress.step(f"adding {HOSTS} hosts to the fleet")
        _join(host, names)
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
        time.sleep(2 * HEARTBEAT_INTERVAL_S)  # each host's first heartbeat causes another roster request
        shares = _cpu_percentages([context.broker().pid, host.pid])
        if missing := set(names) - {each.host for each in host.status().fleet.hosts if each.status == "up"}:
            raise MeasurementFailed(f"{len(missing)} hosts are not online for the daemon")
    return settled, shares


def _join(owner: Host, simulated: Sequence[str]) -> None:
    for name in map(HostId, simulated):
        key = HostKey(name, 1, Signer(FleetId(_FLEET), name, 1, seed_of(name)).public_key)
        add_host(owner.paths, key, DEFAULT_GRANTS, WallClock({}).wall())


def _cpu_percentages(pids: Sequence[int]) -> list[float]:
    spent, began = [cpu_s(pid) for pid in pids], time.monotonic()
    time.sleep(_MEASURE_S)
    return [100 * (cpu_s(pid) - before) / (time.monotonic() - began) for pid, before in zip(pids, spent, strict=True)]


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
