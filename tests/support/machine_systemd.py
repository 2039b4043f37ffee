"""A real `systemd --user` for the unprivileged user of a simulated machine, which needs root to set up.

There is no logind, so `loginctl` is the fake of `user_systemd`.
"""

import contextlib
import signal
import subprocess
from pathlib import Path

from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.e2e.network import UID
from tests.support.user_systemd import ENTER, LOGINCTL, kill_cgroup, new_cgroup, remove_cgroup

RUNTIME = f"/run/user/{UID}"


class MachineSystemd:
    """The user's manager on `node`, whose sshd has been started, and so has given it a `/run` of its own."""

    def __init__(self, node, cgroup: Path):
        self._node, self._cgroup = node, cgroup / f"user@{UID}.service"
        self.lingering, self.refuses_lingering = node.home / "lingering", node.home / "refuses-lingering"
        node.install("fake-loginctl", LOGINCTL)  # keeps its state in the folder above its own
        node.install("loginctl", f'exec {node.bin}/fake-loginctl "$@"')
        node.as_root(
            f"mount --bind {node.bin}/loginctl /usr/bin/loginctl; mount -t cgroup2 none /sys/fs/cgroup;"
            f"mkdir -p /run/systemd/system {RUNTIME}; chown {UID} {RUNTIME}; chmod 700 {RUNTIME}"
        )
        node.env["XDG_RUNTIME_DIR"] = RUNTIME
        self._manager = None

    def boot(self):
        """Start the manager, and with it the enabled units."""
        self._cgroup.mkdir()
        subprocess.run(["chown", "-R", str(UID), self._cgroup], check=True)
        env = {name: self._node.env[name] for name in ("HOME", "USER", "SHELL", "XDG_RUNTIME_DIR")}
        command = ["sh", "-c", ENTER, self._cgroup, *self._node.as_user, "/lib/systemd/systemd", "--user"]
        self._manager = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, start_new_session=True)

        def is_up():
            assert self._manager.poll() is None, "systemd exited"
            state = self._node.sh("systemctl --user is-system-running", check=False).text.strip()
            return state in ("running", "degraded")

        wait_until("systemd has started", is_up, 4 * BOUND_S)

    def reboot(self):
        """Kill all of the user's processes. As at boot, the manager returns only for a user who lingers."""
        self._node.signal_all(signal.SIGKILL)
        self.kill()
        if self.lingering.exists():
            self.boot()

    def kill(self):
        if self._manager:
            kill_cgroup(self._cgroup)
            self._manager.wait()
            remove_cgroup(self._cgroup)
            self._node.as_root(f"rm -rf {RUNTIME}/*")
        self._manager = None


@contextlib.contextmanager
def machine_systemd(node):
    cgroup = new_cgroup()
    cgroup.chmod(0o755)
    try:
        manager = MachineSystemd(node, cgroup)
        with contextlib.ExitStack() as stack:
            stack.callback(manager.kill)
            manager.boot()
            yield manager
    finally:
        remove_cgroup(cgroup)
