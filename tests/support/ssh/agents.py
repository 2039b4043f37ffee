"""Agents and messages for the tests of `fleettrio connect`."""

import shlex
import shutil
import sys

from fleettrio.testing.waiting import wait_until
from tests.support.e2e.acp import PROGRAM


def attach_worker(machine, name="worker", *options, before=":"):
    """Attach an agent that appends each task's `task-…` word to `~/NAME.log`, and replies with it and its host name."""
    script = (
        f"word=$(grep -o 'task-[a-z0-9-]*' | head -n 1); {before}; echo $word >> {machine.home}/{name}.log; "
        'PATH=~/.fleettrio/bin:~/.local/bin:$PATH fleettrio reply "$FLEETTRIO_MSG_ID" "$word on $(uname -n)"'
    )
    machine.ok("attach", "--name", name, *options, "--command", shlex.join(["/bin/sh", "-c", script]))


def handled(machine, name="worker"):
    file = machine.home / f"{name}.log"
    return file.read_text().split() if file.exists() else []


def sees(machine, address):
    def is_listed():
        return any(one["address"] == address and one["status"] != "unknown" for one in machine.json("list")["agents"])

    wait_until(f"{machine.name} sees {address}", is_listed)


def answer(sender, address):
    """Return a worker's reply to a task."""
    sees(sender, address)
    return sender.ok("send", address, "task-1", "--wait").text.strip()


def give_profile(machine):
    """Add the profile `sdk`, an ACP agent."""
    shutil.copy(PROGRAM[-1], machine.home / "agent.py")
    command = f'["{sys.executable}", "{machine.home}/agent.py", "{machine.home}"]'
    machine.write(
        ".config/fleettrio/fleettrio.toml",
        f'[[profile]]\nname = "sdk"\nruntime = "acp"\ncwd = "~"\ncommand = {command}\n',
    )


def daemon_pid(machine):
    return machine.json("status")["pid"]
