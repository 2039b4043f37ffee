"""Simulate two machines on one network with Linux namespaces.

Each machine has its own network stack, host name, mounts and process ids, and its commands run as an unprivileged
user. Nothing outside the namespaces and one temporary directory is changed. A machine's first process waits for the end
of a pipe from the test, so the kernel kills everything on the machine when the test ends, however it ends.

Root switches to another user id. Other users need unprivileged user namespaces, in which they get that id.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import psutil

from fleettrio.testing.agents.room import SOURCE
from fleettrio.testing.hosts import clean_environment
from fleettrio.testing.waiting import HostTrouble
from tests.e2e.tutorial import Machine

__all__ = ("UID", "two_machines")

USER, UID = "ann", 54321
ADDRESSES = {"desk": "192.0.2.1", "laptop": "192.0.2.2"}
_IS_ROOT = os.geteuid() == 0
_ADMIN_PATH = ("/usr/sbin", "/sbin")
_AS_OWNER = () if _IS_ROOT else ("--user", "--preserve-credentials")
_AS_USER = (
    ("setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups")
    if _IS_ROOT
    else ("unshare", f"--map-user={UID}", f"--map-group={UID}")
)


@contextlib.contextmanager
def two_machines(host_name: str = "") -> Iterator[dict[str, Machine]]:
    """Yield a shell on `desk` and one on `laptop`. A veth pair links them, and both resolve `NAME.example`.

    With `host_name`, both machines call themselves that instead.
    """
    with tempfile.TemporaryDirectory(prefix="ft-", dir="/tmp") as temporary, contextlib.ExitStack() as stack:
        folder = Path(temporary)
        folder.chmod(0o711)
        shells = stack.enter_context(contextlib.ExitStack())  # closed last, when the shells have been killed
        owner = () if _IS_ROOT else ("--map-root-user",)
        outer = stack.enter_context(_hold(["unshare", *owner, "--net"], "true"))
        in_outer = ["nsenter", f"--target={outer}", *_AS_OWNER, "--net"]
        machines, pids = {}, {}
        for name in ADDRESSES:
            machine = machines[name] = Machine(name, folder, _environment(folder / name))
            unshare = ["unshare", "--net", "--uts", "--mount", "--pid", "--fork", "--mount-proc"]
            parent = stack.enter_context(_hold([*in_outer, *unshare], _boot_script(machine, host_name or name, folder)))
            pids[name] = psutil.Process(parent).children()[0].pid
        _run(in_outer, "ip link add eth0 netns {desk} type veth peer name eth0 netns {laptop}".format(**pids))
        for name, machine in machines.items():
            enter = ["nsenter", f"--target={pids[name]}", *_AS_OWNER, "--net", "--uts", "--mount", "--pid"]
            _run(enter, f"ip address add {ADDRESSES[name]}/24 dev eth0; ip link set eth0 up; ip link set lo up")
            shells.enter_context(machine.log_in([*enter, *_AS_USER]))
        yield machines


def _environment(home: Path) -> dict[str, str]:
    """Return a login environment, in which fleettrio uses its default directories."""
    inherited = {key: value for key, value in clean_environment().items() if not key.startswith("XDG_")}
    path = os.pathsep.join(entry for entry in os.get_exec_path() if entry not in _ADMIN_PATH)
    private = dict.fromkeys(("XDG_RUNTIME_DIR", "TMPDIR", "TMUX_TMPDIR"), str(home / "run"))
    return {**inherited, **private, "PATH": path, "USER": USER, "LOGNAME": USER, "SHELL": "/bin/sh"}


def _boot_script(machine: Machine, host_name: str, folder: Path) -> str:
    """Return the commands that give a machine its name, its user and its hosts file."""
    (machine.home / "run").mkdir(mode=0o700)
    files = {
        "hosts": f"127.0.0.1 localhost\n127.0.1.1 {host_name}\n"
        + "".join(f"{address} {name}.example\n" for name, address in ADDRESSES.items()),
        "passwd": f"root:x:0:0::/root:/bin/sh\n{USER}:x:{UID}:{UID}::{machine.home}:/bin/sh\n",
    }
    lines = [f"hostname {host_name}"]
    for name, text in files.items():
        file = folder / f"{machine.name}.{name}"
        file.write_text(text, "utf-8")
        file.chmod(0o644)
        lines.append(f"mount --bind {file} /etc/{name}")
    if _IS_ROOT:
        lines += [f"chown -R {UID}:{UID} {machine.home}", *_expose_installation(folder / f"{machine.name}.mounts")]
    return "\n".join(lines)


def _expose_installation(staging: Path) -> list[str]:
    """Return the commands that make Python and this repository readable if they are in a private directory.

    An empty file system covers that directory on the machine, and only the needed subdirectories are mounted in it.
    """
    needed = {Path(path).resolve() for path in (sys.base_prefix, sys.prefix, SOURCE, Path(__file__).parent)}
    before, covers, after = [], set(), []
    for number, path in enumerate(sorted(needed)):
        if private := [parent for parent in path.parents if not parent.stat().st_mode & stat.S_IXOTH]:
            staged, quoted = staging / str(number), shlex.quote(str(path))
            before.append(f"mkdir -p {staged}; mount --bind -o ro {quoted} {staged}")
            covers.add(f"mount -t tmpfs -o mode=755 tmpfs {shlex.quote(str(private[-1]))}")
            after.append(f"mkdir -p {quoted}; mount --move {staged} {quoted}")
    return [*before, *covers, *after]


def _script(prefix: Sequence[str], script: str) -> list[str]:
    return [*prefix, "bash", "-ec", f"umask 022; PATH=$PATH:{':'.join(_ADMIN_PATH)}\n{script}"]


def _run(prefix: Sequence[str], script: str) -> None:
    subprocess.run(_script(prefix, script), check=True)


@contextlib.contextmanager
def _hold(prefix: Sequence[str], script: str) -> Iterator[int]:
    """Run `script` in new namespaces, keep them alive for the block, and yield the id of the started process."""
    # Bash stays in place to reap orphans, as init would.
    command = _script(prefix, f"{script}\necho ready; cat; exit")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        if holder.stdout.readline() != b"ready\n":
            raise HostTrouble(f"`{shlex.join(prefix)}` failed: this test needs root or unprivileged user namespaces")
        yield holder.pid
