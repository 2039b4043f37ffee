"""A real `systemd --user` with a temporary home, in a control group and namespaces of its own.

Tests that use it are marked `needs_root`. The manager shares their process ids and files, except for `/run`. There is
no logind, so `loginctl` is a fake, and `log_out` does what logind does to the manager of a user without lingering.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from unittest import mock

from fleettrio.testing import hosts
from fleettrio.testing.waiting import BOUND_S, wait_until

SESSION = "session.scope"
_MANAGER = "user@0.service"
_COMMAND = hosts.COMMAND
ENTER = 'echo $$ > "$0/cgroup.procs" && exec "$@"'
# The test's control group becomes the root of the namespace, so the manager cannot reach any other.
_NAMESPACE = f"""
mount -t cgroup2 none /sys/fs/cgroup; mount -t tmpfs none /run; mkdir -p /run/systemd/system
echo $$ > /sys/fs/cgroup/{SESSION}/cgroup.procs; echo ready; read -r _
"""
LOGINCTL = """#!/bin/sh
cd "$(dirname "$0")/.."
case "$*" in
  *enable-linger*) if [ -e refuses-lingering ]; then echo "Could not enable linger: Access denied" >&2; exit 1; fi
    touch lingering;;
  *) if [ -e lingering ]; then echo Linger=yes; else echo Linger=no; fi;;
esac
"""


class UserSystemd:
    """The manager of the user whose home is `home`. Commands need `env` and the prefix `in_session`."""

    def __init__(self, home: Path, runtime: Path, cgroup: Path) -> None:
        self.home, self.runtime, self._cgroup = home, runtime, cgroup
        self.units = home / ".config" / "systemd" / "user"
        self.lingering, self.refuses_lingering = runtime / "lingering", runtime / "refuses-lingering"
        (runtime / "bin").mkdir()
        self.program("loginctl", LOGINCTL)
        self.env = {
            "HOME": str(home),
            "PATH": f"{runtime}/bin:{os.environ['PATH']}",
            "SHELL": "/bin/sh",
            "XDG_RUNTIME_DIR": str(runtime),
            "TMUX_TMPDIR": str(runtime),
            "DBUS_SESSION_BUS_ADDRESS": f"unix:path={runtime}/bus",
        }
        self._namespace = self._manager = None

    def program(self, name, text):
        """Put a program first on the PATH."""
        (self.runtime / "bin" / name).write_text(text)
        (self.runtime / "bin" / name).chmod(0o700)

    def open(self):
        (self._cgroup / SESSION).mkdir()
        command = ["sh", "-c", ENTER, self._cgroup, "unshare", "--mount", "--cgroup", "sh", "-ec", _NAMESPACE]
        self._namespace = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._namespace.stdout.readline(), "cannot create mount and cgroup namespaces, as in a plain container"

    def close(self):
        kill_cgroup(self._cgroup)
        if self._namespace:
            self._namespace.communicate()
        remove_cgroup(self._cgroup)

    def boot(self):
        """Start the manager, and with it the enabled units."""
        (self._cgroup / _MANAGER).mkdir()
        command = [*self._in_group(_MANAGER), "setpriv", "--pdeathsig", "TERM", "/lib/systemd/systemd", "--user"]
        self._manager = subprocess.Popen(command, env=self.env, stdin=subprocess.DEVNULL, start_new_session=True)

        def is_up():
            assert self._manager.poll() is None, "systemd exited"
            return self.systemctl("is-system-running", check=False) in ("running", "degraded")

        wait_until("systemd has started", is_up)

    def log_out(self):
        """End the last login. Processes that are left in the login session keep running."""
        if not self.lingering.exists():
            self.shut_down()

    def shut_down(self):
        """Stop the manager and its units in order."""
        self._manager.terminate()
        self._manager.wait(4 * BOUND_S)
        self.lose_power()

    def lose_power(self):
        """Kill the manager and its units."""
        if self._manager:
            self._manager.kill()
            self._manager.wait()
            kill_cgroup(self._cgroup / _MANAGER)
            remove_cgroup(self._cgroup / _MANAGER)
            shutil.rmtree(self.runtime / "systemd", ignore_errors=True)
        self._manager = None

    def reset(self, spared):
        """Stop the manager and the session's processes except the pid `spared`, and empty the home."""
        self.lose_power()

        def is_empty():
            pids = {*map(int, (self._cgroup / SESSION / "cgroup.procs").read_text().split())}
            others = pids - {self._namespace.pid, spared}
            for pid in others:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return not others

        wait_until("the session's processes have ended", is_empty)
        for file in (self.lingering, self.refuses_lingering):
            file.unlink(missing_ok=True)
        shutil.rmtree(self.home)
        self.home.mkdir(mode=0o700)

    def _in_group(self, name):
        enter = ("nsenter", f"--target={self._namespace.pid}", "--mount", "--cgroup", "--wd=.")
        return ("sh", "-c", ENTER, str(self._cgroup / name), *enter)

    @property
    def in_session(self):
        """The prefix of a command that runs in a login session, outside the manager."""
        return self._in_group(SESSION)

    @property
    def in_terminal(self):
        """The prefix of a command that runs in a scope of the manager, as in a desktop's terminal."""
        return (*self.in_session, "systemd-run", "--user", "--scope", "--quiet", "--description=terminal")

    def systemctl(self, *arguments, check=True):
        command = [*self.in_session, "systemctl", "--user", *arguments]
        return subprocess.run(command, env=self.env, capture_output=True, text=True, check=check).stdout.strip()

    def show(self, unit, name):
        return self.systemctl("show", "--value", f"--property={name}", unit)

    def enabled(self):
        return sorted(link.name for link in self.units.glob("default.target.wants/*"))


def unit_of(pid):
    """Return the name of the process's control group."""
    return Path(f"/proc/{pid}/cgroup").read_text().partition("0::")[2].strip().rpartition("/")[2]


def commands_run(prefix):
    """Return a context in which every `Host` starts its commands with `prefix`."""
    return mock.patch.object(hosts, "COMMAND", (*prefix, *_COMMAND))


def new_cgroup():
    mounts = subprocess.run(["findmnt", "-nt", "cgroup2", "-o", "TARGET"], capture_output=True, text=True, check=False)
    assert mounts.stdout, "this test needs a writable cgroup2 file system"
    return Path(tempfile.mkdtemp(prefix="fleettrio-test-", dir=mounts.stdout.splitlines()[0]))


def kill_cgroup(cgroup):
    def is_empty():
        for group, _, _ in os.walk(cgroup):
            with contextlib.suppress(OSError):
                for pid in Path(group, "cgroup.procs").read_text().split():
                    os.kill(int(pid), signal.SIGKILL)
        return "populated 0" in (cgroup / "cgroup.events").read_text()

    wait_until("every process has ended", is_empty)


def remove_cgroup(cgroup):
    for group, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(group)


@contextlib.contextmanager
def user_systemd(home: Path):
    """Run a manager. Meanwhile every `Host` starts its commands in the login session."""
    with tempfile.TemporaryDirectory(prefix="ft-", dir="/tmp") as runtime:
        cgroup = new_cgroup()
        manager = UserSystemd(home, Path(runtime), cgroup)
        try:
            manager.open()
            manager.boot()
            with commands_run(manager.in_session):
                yield manager
        finally:
            manager.lose_power()
            manager.close()
