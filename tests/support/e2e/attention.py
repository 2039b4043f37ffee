"""Read the list of what needs the operator, and run the commands that it names."""

import shlex

from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send, wait_state

NOTIFYING = """
[timers]
beat_s = 1
[notify]
interval_s = 3
command = ["sh", "-c", 'echo "$0 $1" >> notified', "{what}", "{text}"]
"""
"""Settings with which a host writes its notifications to the file that `notified` reads."""


def manage(fleet, owner, other):
    """Let the fleet's owner manage another host, as `connect` does."""
    fleet[owner].ok("host", "grant", owner, f"manage:{other}", "pause")
    wait_until(f"{other} answers", lambda: not items(fleet[owner], "unreached"))


def items(host, kind=None):
    return [item for item in call(host, "attention").items if kind in (None, item.kind)]


def wait_item(host, kind):
    (item,) = wait_until(f"{host.name} lists an item of the kind {kind}", lambda: items(host, kind))
    return item


def wait_none(host, kind=None):
    wait_until(f"{host.name} lists no such item", lambda: not items(host, kind))


def run_command(host, item):
    program, *arguments = shlex.split(item.command)
    assert program == "fleettrio"
    return host.ok(*arguments)


def notified(host, what):
    """Return the notifications of one event, which the fixture's command has written."""
    file = host.paths.config_dir / "notified"
    return [line for line in file.read_text().splitlines() if line.startswith(what)] if file.exists() else []


def fail_task(host, text="build it", **fields):
    """Send a task to the command agent `broken`, and return its id once it has ended."""
    if not host.agent(f"broken@{host.name}"):
        attach(host, "broken", command=["/bin/sh", "-c", "cat > /dev/null; exit 1"])
    task = send(host, f"broken@{host.name}", text, **fields).msg_id
    wait_state(host, task, "ended")
    return task
