"""The link of `fleettrio connect`, through real ssh and sshd: round trips, attachments with delay, and idle memory.

The laptop runs a managed broker. Box reaches it through the link, and desk directly, with the same TLS. The hosts are
set up with a user's commands, so their daemons are not child processes.

Round trips are timed as in `latency`, on loopback. Attachments are timed as in `files`, through a proxy in front of
sshd that adds 50 ms each way, with no loss, rate limit or TCP slow start. `scp` copies as many bytes through it.
Neither can exceed ssh's window of 2 MiB per round trip; `scp` comes closer to that with larger files.

The laptop's memory is that of its `ssh` processes, plus the daemon's growth during `connect`. Box's is that of the
tunnel and of its login's `sshd` processes. The goals apply to a new link, because allocators keep buffers after a
transfer.
"""

import contextlib
import functools
import os
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import psutil

import fleettrio
from fleettrio._util.process_list import all_processes
from fleettrio.bench.benchmarks.files import transfer_s
from fleettrio.bench.benchmarks.latency import CALLS, round_trips
from fleettrio.bench.benchmarks.many_agents import rss_mib
from fleettrio.bench.context import Context
from fleettrio.bench.delivery_paths import PATHS, run_agent
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Goal, Row, at_most, ratio_at_least, row
from fleettrio.bench.samples import Samples, interleaved, quantile
from fleettrio.bench.sshd import Sshd, write_program
from fleettrio.deploy.broker.settings import files_of
from fleettrio.identity.keys import make_operator_token
from fleettrio.schema import Attach
from fleettrio.testing.hosts import COMMAND, Host, clean_environment
from fleettrio.testing.ports import held_port
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import wait_until

_MIB = 2**20
_ROUND_TRIP_S = 0.1
_WARMUP = 10
_MAX_IDLE_MIB = 40


def measure(context: Context, size_mib: int = 32) -> Iterator[Row]:
    """Measure with attachments of `size_mib`."""
    folder = Path(tempfile.mkdtemp(dir=context.folder))
    box, desk = _host(folder, "box"), _host(folder, "desk")
    shared = ("HOME", "FLEETTRIO_HOME", "PYTHONPATH", "FLEETTRIO_NO_EXTENSIONS")
    sshd = Sshd(folder / "ssh", {name: box.env[name] for name in shared if name in box.env})
    laptop = _host(folder, "laptop", sshd.bin)
    with contextlib.ExitStack() as stack:
        stack.enter_context(sshd)
        proxy = stack.enter_context(Proxy(sshd.port))
        for host in (box, laptop, desk):  # the laptop stops before box, whose daemon its link would start again
            stack.callback(host.cli, "down")
        stack.callback(laptop.cli, "disconnect", "box")
        context.progress.step("starting a managed broker and three hosts")
        with held_port() as holder:
            port = holder.getsockname()[1]
        laptop.ok("up", "--with-broker", "--keep-env", "--host", "laptop", "--port", str(port))
        uri = files_of(laptop.paths).require_settings().uri("localhost")
        desk.ok("join", given=laptop.ok("invite", "--broker", uri, "desk").out)
        daemon_mib = rss_mib(pid := laptop.status().pid)
        laptop.ok("connect", "box")
        daemon_mib = rss_mib(pid) - daemon_mib
        here, there = _link_mib(laptop, sshd)
        yield _memory("here", "on the host that opens it", here + daemon_mib, at_most(_MAX_IDLE_MIB))
        yield _memory("there", "on the other host", there, at_most(_MAX_IDLE_MIB))
        yield _round_trip(context, laptop, box, desk)
        context.progress.step("connecting again, with delay")
        laptop.ok("disconnect", "box")
        proxy.delay(_ROUND_TRIP_S / 2)
        sshd.route_through(proxy.port)
        laptop.ok("connect", "box")
        yield from _attachments(context, laptop, box, sshd, size_mib)
        yield _memory("used", "on the other host, after the transfers", _link_mib(laptop, sshd)[1], None)


def _memory(name: str, where: str, mib: float, goal: Goal | None) -> Row:
    return row(f"ssh.memory.{name}", f"memory of an idle link {where}", "MiB", Samples((mib,)), goal=goal)


def _host(folder: Path, name: str, *path: Path) -> Host:
    """Return a host with a home folder of its own, in which fleettrio is installed."""
    home = folder / name
    write_program(home / ".fleettrio" / "bin" / "fleettrio", *COMMAND)
    env = {"HOME": str(home), "PATH": os.pathsep.join((*map(str, path), *os.get_exec_path()))}
    host = Host(name, home / "host", clean_environment() | env)
    make_operator_token(host.paths)
    return host


def _link_mib(laptop: Host, sshd: Sshd) -> tuple[float, float]:
    """Return the resident memory of the link's processes on each side."""
    folder = str(laptop.paths.ssh_dir.resolve())
    clients = [each for each in all_processes(["cwd"]) if each.info["cwd"] == folder]
    sessions = sshd.sessions()
    far_ends = [each for each in all_processes(["cmdline"]) if each in sessions and _is_far_end(each)]
    if not clients or len(far_ends) != 1:
        raise MeasurementFailed("the processes of the link were not found")
    servers = [each for each in far_ends[0].parents() if each in sessions]
    return _resident_mib(clients), _resident_mib([*far_ends, *servers])


def _is_far_end(process: psutil.Process) -> bool:
    return {"remote", "tunnel"} <= set(process.info["cmdline"] or ())


def _resident_mib(processes: Iterable[psutil.Process]) -> float:
    """Add up the processes' memory. A file that several have mapped, such as a library, counts once."""
    anonymous, files = 0, Counter[str]()
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):  # a client that `connect` used
            for mapping in process.memory_maps():
                anonymous += mapping.anonymous
                files[mapping.path] = max(files[mapping.path], mapping.rss - mapping.anonymous)
    return (anonymous + files.total()) / _MIB


def _round_trip(context: Context, laptop: Host, box: Host, desk: Host) -> Row:
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(laptop.client())
        agents = [
            stack.enter_context(run_agent(host, PATHS["pull"], context.folder, answers=True)) for host in (box, desk)
        ]
        for agent in agents:
            wait_until(f"the laptop knows {agent.address}", functools.partial(laptop.agent, agent.address))
            round_trips(client, agent, _WARMUP)

        def median_ms(index: int) -> float:
            context.progress.step(f"{CALLS} round trips to {agents[index].host.name}")
            return 1e3 * quantile(round_trips(client, agents[index], CALLS), 0.5)

        times = interleaved({"link": lambda: median_ms(0), "direct": lambda: median_ms(1)}, context.rounds)
    title, goal = "round trip through an ssh link, pull agent: median", ratio_at_least(1 / 1.5)
    return row("ssh.round-trip", title, "ms", *times.values(), peer_name="direct", goal=goal, fsync="FULL")


def _attachments(context: Context, laptop: Host, box: Host, sshd: Sshd, size_mib: int) -> Iterator[Row]:
    (original := context.folder / "scp.bin").write_bytes(os.urandom(size_mib * _MIB))
    copy = context.folder / "scp-copy.bin"
    # scp has a login of its own, which is already open, like the link's. It ends with the server.
    login = ["-S", str(sshd.bin / "ssh"), "-oControlMaster=auto", "-oControlPersist=yes", "-oControlPath=scp-login"]

    def scp_s(source: str, target: str) -> float:
        copy.unlink(missing_ok=True)
        began = time.monotonic()
        done = subprocess.run([sshd.scp, "-q", *login, source, target], cwd=context.folder, check=False)
        if done.returncode:
            raise MeasurementFailed(f"scp exited with {done.returncode}")
        return time.monotonic() - began

    def rate(label: str, seconds: Callable[[], float]) -> Callable[[], float]:
        def run() -> float:
            context.progress.step(f"{size_mib} MiB, {label}")
            return size_mib * _MIB / 1e6 / seconds()

        return run

    scp_s(__file__, f"box:{copy}")
    for way, sender, recipient, paths in (
        ("to", laptop, box, (str(original), f"box:{copy}")),
        ("from", box, laptop, (f"box:{original}", str(copy))),
    ):
        with _attaching(context, sender, recipient, size_mib) as attach_s:
            ours = rate(f"attachment {way} box", attach_s)
            theirs = rate(f"scp {way} box", functools.partial(scp_s, *paths))
            rates = interleaved({"attachment": ours, "scp": theirs}, context.rounds)
        title = f"attachment of {size_mib} MiB {way} the other host, {1e3 * _ROUND_TRIP_S:.0f} ms round trip"
        goal = ratio_at_least(0.5)
        yield row(f"ssh.files.{way}", title, "MB/s", *rates.values(), peer_name="scp", goal=goal, fsync="FULL")


@contextlib.contextmanager
def _attaching(context: Context, sender: Host, recipient: Host, size_mib: int) -> Iterator[Callable[[], float]]:
    """Yield a function that times one attachment."""
    with recipient.client() as client:
        token = client.call("attach", Attach(name="files", takes="pull")).token
    address = f"files@{recipient.name}"
    wait_until(f"{sender.name} knows {address}", lambda: sender.agent(address))
    with (
        fleettrio.connect(home=sender.env["FLEETTRIO_HOME"], token=sender.operator_token) as sending,
        fleettrio.connect(home=recipient.env["FLEETTRIO_HOME"], token=token) as receiving,
    ):
        yield lambda: transfer_s(sending, receiving, address, str(context.folder), size_mib)
