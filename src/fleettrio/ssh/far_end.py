"""The far end of a link: the process that ssh keeps running on the other machine.

It prints a greeting, then runs the tunnel on its standard input and output. It also starts its host's daemon, which
therefore needs no service.
"""

import os
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import msgspec
import trio

from fleettrio import __version__
from fleettrio._util.build_id import build_id
from fleettrio._util.locations import SocketAddress
from fleettrio.config.paths import Paths, make_run_dir
from fleettrio.config.settings import Config
from fleettrio.deploy.broker.settings import files_of
from fleettrio.errors import NO_BROKER, NO_DAEMON, FleetTrioError
from fleettrio.ssh.tunnel import PROTOCOL, run_tunnel

_WATCH_S = 10.0


class Greeting(msgspec.Struct, frozen=True):
    """The line of JSON that precedes the tunnel's frames. Later releases may add keys."""

    protocol: int
    build: str
    version: str


def local_end(config: Config) -> Path | Callable[[], int]:
    """Return this host's end of a tunnel, for `run_tunnel`."""
    files = files_of(config.paths)
    if files.read_settings() is None:
        return Path(config.link_socket)
    return lambda: files.require_settings().port


def serve(config: Config) -> None:
    """Run until the link ends. Raise `FleetTrioError` if this end is at fault."""
    make_run_dir(config.paths)
    sys.stdout.buffer.write(msgspec.json.encode(Greeting(PROTOCOL, build_id(), __version__)) + b"\n")
    sys.stdout.flush()
    if problem := trio.run(_serve, config):
        raise FleetTrioError(problem)


async def _serve(config: Config) -> str:
    problem = ""

    async def watch() -> None:
        nonlocal problem
        problem = await _keep_daemon(config.paths)
        nursery.cancel_scope.cancel()

    wire = trio.StapledStream(trio.lowlevel.FdStream(os.dup(1)), trio.lowlevel.FdStream(os.dup(0)))
    async with wire, trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        ending = await run_tunnel(wire, local_end(config), lambda: None)
        problem = ending.detail if ending.reason in ("failed", "malformed") else ""
        nursery.cancel_scope.cancel()
    return problem


async def _keep_daemon(paths: Paths) -> str:
    """Start the daemon whenever it is missing, and return the reason if that fails."""
    was_missing = True
    while True:
        is_missing = paths.fleet_file.exists() and not paths.down_marker.exists() and not _is_served(paths.socket)
        if is_missing and was_missing:  # if it is missing only once, it is being restarted
            done = await trio.to_thread.run_sync(_start_daemon, abandon_on_cancel=True)
            if done.returncode == NO_DAEMON:  # it has started, but `down` or `restart` may have stopped it at once
                await trio.sleep(_WATCH_S)
                if paths.down_marker.exists():
                    continue
                done = await trio.to_thread.run_sync(_start_daemon, abandon_on_cancel=True)
            if done.returncode not in (0, NO_BROKER):
                return f"the daemon does not start: {os.fsdecode(done.stderr).strip()}"
        was_missing = is_missing
        await trio.sleep(_WATCH_S)


def _start_daemon() -> subprocess.CompletedProcess[bytes]:
    argv = [sys.executable, "-P", "-m", "fleettrio", "up"]
    return subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, check=False)


def _is_served(path: Path) -> bool:
    try:
        with socket.socket(socket.AF_UNIX) as client, SocketAddress(path) as address:
            client.setblocking(False)
            client.connect(address)
    except FileNotFoundError, ConnectionRefusedError:
        return False
    except OSError:
        pass  # such as a full backlog on Linux. macOS refuses then, and `up` finds the daemon running.
    return True
