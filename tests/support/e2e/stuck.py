"""A `--command` agent that gets stuck on request, for tests that watch and interrupt one."""

import itertools
import shlex

from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import call

STUCK = "get stuck"
_SCRIPT = f"""grep -q '{STUCK}' && echo "stuck on $FLEETTRIO_MSG_ID" && sleep 600; "$@" reply $FLEETTRIO_MSG_ID done"""
_NUMBERS = itertools.count(1)


def attach_builder(host):
    """Attach an agent that replies `done` unless its task contains `STUCK`, and return its address."""
    name = f"builder{next(_NUMBERS)}"
    host.ok("attach", "--name", name, "--command", shlex.join(["/bin/sh", "-c", _SCRIPT, "sh", *COMMAND]))
    return f"{name}@{host.name}"


def wait_stuck(host, address):
    """Wait until the agent is stuck, and return what `peek` reports."""

    def stuck():
        peeked = call(host, "peek", agent=address)
        return peeked.task and f"stuck on {peeked.task.short}" in peeked.output and peeked

    return wait_until(f"{address} is stuck", stuck)
