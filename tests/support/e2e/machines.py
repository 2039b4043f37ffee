"""Hosts with an empty home, for tests that build a fleet with `up --with-broker`, `invite` and `join`."""

import atexit
import contextlib
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from fleettrio._util.locks import lock_holder
from fleettrio._util.processes import descendants_of
from fleettrio.cli.admin.managed_broker import broker_pid
from fleettrio.config.paths import resolve_paths
from fleettrio.testing.hosts import Host
from fleettrio.testing.ports import held_port
from tests.support.service_manager import end_processes


@contextlib.contextmanager
def machine(name):
    with tempfile.TemporaryDirectory(prefix="ft-") as folder:
        host = Host(name, Path(folder))
        try:
            yield host
        finally:
            kill_services(host)


@contextlib.contextmanager
def stopped(member):
    """Keep a member down while its broker restarts. Release 0.2.0 can crash when the broker closes a TLS connection."""
    member.ok("down")
    yield
    member.ok("up")


def kill_services(host):
    """Kill the daemon and the managed broker that commands started for `host`. `fleettrio down` takes seconds."""
    mains = filter(None, (lock_holder(host.paths.store), broker_pid(host.paths)))
    end_processes([pid for main in mains for pid in (main, *descendants_of(main))], signal.SIGKILL)


def move_home(host, folder):
    """Move a stopped host's home to `folder`, and select it for the host's commands."""
    shutil.move(host.paths.config_dir, folder)
    host.env["FLEETTRIO_HOME"] = str(folder)
    host.paths = resolve_paths(host.env)


def free_port():
    """Return a port that stays reserved, so that no other test is assigned it while its server is down."""
    held = held_port()
    port = held.getsockname()[1]
    atexit.register(held.close)
    if sys.platform != "linux":  # Other systems do not let a server bind a reserved port.
        held.close()
    return port


def invite(owner, name, *options):
    return owner.ok("invite", name, *options).text.strip()
