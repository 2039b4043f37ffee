"""Machines that reach each other only through a real OpenSSH server, for the tests of `fleettrio connect`.

with network("laptop", "box") as net:
    laptop, box = add_machine(net, "laptop"), add_machine(net, "box")
    allow_login(laptop, box)
    laptop.ok("connect", "box")
"""

import io
import os
import shlex
import shutil
import sys
import tarfile
from pathlib import Path

from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import HostTrouble, wait_until
from tests.architecture.sources import ROOT
from tests.compat.releases import BUILD_FILES
from tests.e2e.network import IS_ROOT, USER, Node, login_variables, network
from tests.support.plugins.forks import IS_ENABLED
from tests.support.processes import signal_each

__all__ = (
    "COMPILER",
    "OPERATOR_TOKEN",
    "RABBITMQ",
    "STATE",
    "SshMachine",
    "add_clone",
    "add_machine",
    "allow_login",
    "drop_logins",
    "launcher",
    "network",
    "new_host_key",
    "sshd_log",
    "start_sshd",
)

RABBITMQ = ("/usr/lib/rabbitmq",)  # the programs in /usr/sbin are links into it
COMPILER = ("/usr/bin/gcc", "/usr/bin/cc")
STATE = ".local/state/fleettrio"
_FORK_CLIENT = shlex.join([sys.executable, "-IS", str(Path(__file__).with_name("fork_client.py"))])
_INSTALLATION_CLIENT = shlex.join([sys.executable, "-ES", str(Path(__file__).with_name("installation_client.py"))])
_FORK = """case ${{FLEETTRIO_TOKEN+token}}$FLEETTRIO_MSG_ID:$* in
token:mcp* | "token:remote tunnel"*) ;;
token:* | ":remote describe") exec {client} "$@"
esac
"""
OPERATOR_TOKEN = f"FLEETTRIO_TOKEN=$(cat ~/{STATE}/keys/operator.token 2> /dev/null || :)"


def launcher(*, forks, client=_FORK_CLIENT):
    """Return the shell lines that run fleettrio. If it `forks`, `client` runs the commands that have a token."""
    fork = _FORK.format(client=client) if forks and IS_ENABLED else ""
    return f'{fork}exec {shlex.join(COMMAND)} "$@"\n'


class SshMachine(Node):
    """A machine on which `cli` runs the user's own fleettrio, or else the one that `connect` has installed."""

    def command(self, *words):
        """Return the script that runs fleettrio as the operator."""
        return f"{OPERATOR_TOKEN} PATH=~/.fleettrio/bin:~/.local/bin:/usr/bin:/bin fleettrio {shlex.join(words)}"

    def cli(self, *words, given=b"", **env):
        return self.sh(self.command(*words), given, check=False, **env)

    def ok(self, *words, given=b"", **env):
        return self.sh(self.command(*words), given, **env)

    def json(self, *words, **env):
        return self.ok(*words, "--json", **env).json()

    def use_packages(self, installation, *, forks=False):
        """Make the user's own fleettrio run the code in this folder. `forks` is as for `add_machine`."""
        start = launcher(forks=forks, client=_INSTALLATION_CLIENT)
        script = f"#!/bin/sh\nexport PYTHONPATH={shlex.quote(str(installation))}\n{start}"
        self.write("program", script, 0o700)
        self.sh("mv program .fleettrio/bin/fleettrio")

    def link(self, host):
        return next(each for each in self.json("connect")["links"] if each["host"] == host)

    def wait_link(self, host, state, limit_s=120):
        wait_until(f"the link to {host} is {state}", lambda: self.link(host)["state"] == state, limit_s)

    def wait_ping(self, host, limit_s=120):
        try:
            wait_until(f"{host} answers", lambda: self.cli("ping", host).code == 0, limit_s)
        except HostTrouble as trouble:
            trouble.add_note(self.cli("ping", host).err)
            raise

    @property
    def log(self):
        return (self.home / STATE / "daemon.log").read_text()


def add_machine(net, name, *, installed=True, forks=False, hide=(), shell="/bin/sh", sshd="", env=None):
    """Start a machine and its sshd, with the extra settings `sshd`. `hide` lists files and folders that it lacks.

    If `installed`, `~/.fleettrio/bin/fleettrio` runs the working tree. `env` does not reach logins through ssh.
    If it `forks`, commands with a token and their daemons cost no imports, but a fork server stays on the machine.
    """
    variables = login_variables(net.folder / name) | (env or {})
    for key in ("PYTHONPATH", "SSH_AUTH_SOCK", "TMUX_TMPDIR"):
        variables.pop(key, None)
    machine = SshMachine(name, net.folder, variables | (env or {}))
    (machine.bin / "fleettrio").unlink()
    net.boot(machine, shell=shell)
    for path in filter(os.path.exists, hide):
        machine.as_root(f"mount {'-t tmpfs none' if os.path.isdir(path) else '--bind /dev/null'} {shlex.quote(path)}")
    if installed:
        machine.write(".fleettrio/bin/fleettrio", f"#!/bin/sh\n{launcher(forks=forks)}", 0o700)
    start_sshd(machine, sshd)
    return machine


def add_clone(machine):
    """Give the machine what a clone of this repository needs for a build."""

    def tracked(member):
        return None if member.name.endswith(("__pycache__", ".egg-info", ".so", "_fast.c")) else member

    with tarfile.open(fileobj=(data := io.BytesIO()), mode="w") as tar:
        for each in ("src", *BUILD_FILES):
            tar.add(ROOT / each, f"clone/{each}", filter=tracked)
    machine.sh("tar -xf -", data.getvalue())


def start_sshd(node, settings=""):
    """Start sshd on port 22. It runs as root if the tests do, and otherwise as the machine's user."""
    folder = _sshd_folder(node)
    folder.mkdir()
    (folder / "config").write_text(
        f"{settings}\nHostKey {folder}/key\nPidFile none\nPasswordAuthentication no\nKbdInteractiveAuthentication no\n"
        "KexAlgorithms curve25519-sha256\n"  # the default takes far more CPU time
        f"LogLevel VERBOSE\nStrictModes {'yes' if IS_ROOT else 'no'}\n"
    )
    new_host_key(node)
    sshd = shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin")
    start = f"{sshd} -f {folder}/config -E {folder}/log < /dev/null > /dev/null 2>&1"
    if IS_ROOT:
        node.as_root(f"mount -t tmpfs -o mode=755 none /run; mkdir /run/sshd; {start}")
    else:
        node.as_root("echo 0 > /proc/sys/net/ipv4/ip_unprivileged_port_start")
        node.sh(start)
    wait_until(f"sshd listens on {node.name}", lambda: "listening" in sshd_log(node))


def new_host_key(node):
    """Give sshd another key. It reads the file for each connection."""
    key = _sshd_folder(node) / "key"
    node.as_root(f"rm -f {key} {key}.pub; ssh-keygen -q -t ed25519 -N '' -f {key}")


def drop_logins(node):
    signal_each(node.processes(f"sshd: {USER}@"))


def sshd_log(node):
    file = _sshd_folder(node) / "log"
    return file.read_text() if file.exists() else ""


def allow_login(client, server, settings="", *, alias="", passphrase=""):
    """Make `ssh NAME` work from `client`, with the extra settings `settings` in its `~/.ssh/config`."""
    key = f".ssh/key-{server.name}"
    client.sh(f"mkdir -p -m 700 .ssh; [ -f {key} ] || ssh-keygen -q -t ed25519 -N {shlex.quote(passphrase)} -f {key}")
    server.write(".ssh/authorized_keys", (client.home / f"{key}.pub").read_text())
    client.write(".ssh/known_hosts", f"{server.name}.example {(_sshd_folder(server) / 'key.pub').read_text()}")
    host = f"Host {alias or server.name}\nHostName {server.name}.example\nIdentityFile ~/{key}\n"
    client.write(".ssh/config", f"{host}GSSAPIAuthentication no\n{settings}\n")


def _sshd_folder(node):
    return node.home.with_name(f"{node.name}.sshd")
