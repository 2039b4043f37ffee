"""Simulate machines on one network with Linux namespaces.

Each machine has its own network stack, host name, mounts and process ids, and its commands run as an unprivileged
user. Nothing outside the namespaces and one temporary directory is changed. A machine's first process waits for the end
of a pipe from the test, so the kernel kills everything on the machine when the test ends, however it ends.

Root switches to another user id. Other users need unprivileged user namespaces, in which they get that id.
"""

import contextlib
import os
import shlex
import signal
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import psutil

from fleettrio._util.logfile import log_tail
from fleettrio._util.process_list import all_processes
from fleettrio.testing.agents.room import SOURCE
from fleettrio.testing.hosts import Outcome, clean_environment
from fleettrio.testing.waiting import HostTrouble
from tests.e2e.tutorial import TIMEOUT_S, Machine
from tests.support.mirror import MIRROR
from tests.support.processes import signal_each

USER, UID = "ann", 54321
IS_ROOT = os.geteuid() == 0
OUTSIDE_TMP = "/var/lib" if IS_ROOT else str(Path.home())
"""Where the homes are. Below a temporary folder, the boundary of a run would protect nothing."""
_ADMIN_PATH = ("/usr/sbin", "/sbin")
_AS_OWNER = () if IS_ROOT else ("--user", "--preserve-credentials")
_AS_USER = (
    ("setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups")
    if IS_ROOT
    else ("unshare", f"--map-user={UID}", f"--map-group={UID}")
)


class Node(Machine):
    """A machine of a `Network`. Besides its terminals, it runs commands without one."""

    address: str
    init: int
    """The pid of its first process, as the test sees it."""

    @property
    def _enter(self) -> list[str]:
        return ["nsenter", f"--target={self.init}", *_AS_OWNER, "--net", "--uts", "--mount", "--pid"]

    @property
    def as_user(self) -> list[str]:
        """The start of a command that runs on this machine, as its user."""
        return [*self._enter, *_AS_USER]

    def as_root(self, script: str) -> None:
        _run(self._enter, script)

    def popen(self, script: str, **env: str) -> subprocess.Popen[bytes]:
        """Start a script in the user's home, with piped streams."""
        command, pipe = [*self.as_user, "bash", "-ec", f"cd; {script}"], subprocess.PIPE
        return subprocess.Popen(
            command, env=self.env | env, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True
        )

    def sh(self, script: str, given: bytes = b"", *, check: bool = True, **env: str) -> Outcome:
        """Run a script. With `check`, raise `HostTrouble` if it fails."""
        started = time.monotonic()
        with self.popen(script, **env) as process:
            try:
                out, err = process.communicate(given, TIMEOUT_S)
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)
        done = Outcome(f"{self.name}$ {script}", process.returncode, out, os.fsdecode(err), time.monotonic() - started)
        if check and done.code:
            raise HostTrouble(f"{done.command}: exit {done.code}\n{done.text}{done.err}")
        return done

    def write(self, name: str, text: str, mode: int = 0o600) -> None:
        """Append to a file below the home folder."""
        path = shlex.quote(name)
        self.sh(f'umask 077; mkdir -p "$(dirname {path})"; cat >> {path}; chmod {mode:o} {path}', text.encode())

    def processes(self, text: str = "") -> list[psutil.Process]:
        """Return the live processes of the user on this machine that have `text` in their command line."""
        own, found = os.readlink(f"/proc/{self.init}/ns/pid"), []
        for process in all_processes():
            with contextlib.suppress(OSError, psutil.Error):
                if os.readlink(f"/proc/{process.pid}/ns/pid") != own:
                    continue
                is_system = self.init in (process.pid, process.ppid()) and process.name() in ("bash", "cat", "sshd")
                if not is_system and text in " ".join(process.cmdline()):
                    found.append(process)
        return found

    def probe(self, *words: str) -> Outcome:
        """Examine a machine of this network with `probe.py`."""
        return self.sh(shlex.join([sys.executable, "-P", str(Path(__file__).with_name("probe.py")), *words]))

    def signal_all(self, how: signal.Signals) -> None:
        signal_each(self.processes(), how)

    @contextlib.contextmanager
    def asleep(self) -> Iterator[None]:
        self.signal_all(signal.SIGSTOP)
        try:
            yield
        finally:
            self.signal_all(signal.SIGCONT)


class Network:
    """Machines on one switch. Each resolves `NAME.example` for every name in `names`."""

    def __init__(self, names: Sequence[str], folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder, self._stack = folder, stack
        self._addresses = {name: f"192.0.2.{number}" for number, name in enumerate(names, 1)}
        owner = () if IS_ROOT else ("--map-root-user",)
        script = "ip link add switch type bridge; ip link set switch up"
        outer = stack.enter_context(_hold(["unshare", *owner, "--net"], script))
        self._in_outer = ["nsenter", f"--target={outer}", *_AS_OWNER, "--net"]

    def boot(self, node: Node, host_name: str = "", shell: str = "/bin/sh") -> None:
        """Start a machine that calls itself `host_name`, and whose user has the login shell `shell`."""
        node.address, node.env["SHELL"] = self._addresses[node.name], shell
        unshare = ["unshare", "--net", "--uts", "--mount", "--pid", "--fork", "--mount-proc"]
        script = _boot_script(node, host_name or node.name, self.folder, self._addresses)
        parent = self._stack.enter_context(_hold([*self._in_outer, *unshare], script))
        node.init = psutil.Process(parent).children()[0].pid
        node.prefix = node.as_user
        port = f"to-{node.name}"
        self.on_switch(
            f"ip link add {port} type veth peer name eth0 netns {node.init}; ip link set {port} master switch up"
        )
        node.as_root(f"ip address add {node.address}/24 dev eth0; ip link set eth0 up; ip link set lo up")

    def on_switch(self, script: str) -> None:
        """Run a script where the switch is. Its port for a machine is `to-NAME`."""
        _run(self._in_outer, script)

    @contextlib.contextmanager
    def cut(self, node: Node) -> Iterator[None]:
        """Drop all of a machine's packets, without telling anyone."""
        self.on_switch(f"ip link set to-{node.name} nomaster")
        try:
            yield
        finally:
            self.on_switch(f"ip link set to-{node.name} master switch")


@contextlib.contextmanager
def network(*names: str) -> Iterator[Network]:
    with tempfile.TemporaryDirectory(prefix="ft-", dir=OUTSIDE_TMP) as temporary, contextlib.ExitStack() as stack:
        Path(temporary).chmod(0o755)  # bubblewrap 0.12 must be able to list the parents of a mount
        try:
            yield Network(names, Path(temporary), stack)
        except HostTrouble as trouble:  # the logs are about to be deleted
            for name in ("daemon.log", "broker.log"):
                for log in Path(temporary).rglob(name):
                    trouble.add_note(f"the end of {log}:\n{log_tail(log)}")
            raise


@contextlib.contextmanager
def two_machines() -> Iterator[dict[str, Node]]:
    """Yield a shell on `desk` and one on `laptop`."""
    # The shells are closed last, when they have been killed.
    with contextlib.ExitStack() as shells, network("desk", "laptop") as net:
        machines = {name: Node(name, net.folder, login_variables(net.folder / name)) for name in ("desk", "laptop")}
        for machine in machines.values():
            net.boot(machine)
            shells.enter_context(machine.log_in(machine.as_user))
        yield machines


def login_variables(home: Path) -> dict[str, str]:
    """Return a login environment, in which fleettrio uses its default directories."""
    inherited = {key: value for key, value in clean_environment().items() if not key.startswith("XDG_")}
    path = os.pathsep.join(entry for entry in os.get_exec_path() if entry not in _ADMIN_PATH)
    private = dict.fromkeys(("XDG_RUNTIME_DIR", "TMPDIR", "TMUX_TMPDIR"), str(home / "run"))
    return {**inherited, **private, "PATH": path, "USER": USER, "LOGNAME": USER, "SHELL": "/bin/sh"}


def _boot_script(machine: Machine, host_name: str, folder: Path, addresses: Mapping[str, str]) -> str:
    """Return the commands that give a machine its name, its user and its hosts file."""
    (machine.home / "run").mkdir(mode=0o700)
    files = {
        "hosts": f"127.0.0.1 localhost\n127.0.1.1 {host_name}\n"
        + "".join(f"{address} {name}.example\n" for name, address in addresses.items()),
        "passwd": "root:x:0:0::/root:/bin/sh\nsshd:x:104:65534::/run/sshd:/usr/sbin/nologin\n"
        f"{USER}:x:{UID}:{UID}::{machine.home}:{machine.env['SHELL']}\n",
    }
    lines = [f"hostname {host_name}"]
    for name, text in files.items():
        file = folder / f"{machine.name}.{name}"
        file.write_text(text, "utf-8")
        file.chmod(0o644)
        lines.append(f"mount --bind {file} /etc/{name}")
    if IS_ROOT:
        lines += [f"chown -R {UID}:{UID} {machine.home}", *_expose_installation(folder / f"{machine.name}.mounts")]
    return "\n".join(lines)


def _expose_installation(staging: Path) -> list[str]:
    """Return the commands that make Python and this repository readable if they are in a private directory.

    An empty file system covers that directory on the machine, and only the needed subdirectories are mounted in it.
    """
    needed = {Path(path).resolve() for path in (sys.base_prefix, sys.prefix, SOURCE, Path(__file__).parents[1])}
    needed |= {MIRROR} if MIRROR.is_dir() else set()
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
