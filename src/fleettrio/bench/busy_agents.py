"""Give the commands that report on a host something to show."""

from pathlib import Path

from fleettrio.schema import Attach, Confirm, Pull, Send
from fleettrio.testing.hosts import Host

_TASK = b"Please review the parser, run the tests, and tell me which of the failures are new since the last release."


def add_busy_agents(host: Host, numbers: range, worktree: Path) -> tuple[str, str]:
    """Attach agents in `worktree` that have each read a task. Return the last one's name and the id of its task."""
    with host.client() as operator:
        for name in (f"busy-{number}" for number in numbers):
            token = operator.call("attach", Attach(name=name, role="reviewer", cwd=str(worktree))).token
            (task,) = operator.call("send", Send(to=[name], body=_TASK)).messages
            with host.client(token) as agent:
                agent.call("confirm", Confirm(agent.call("pull", Pull(wait_s=50)).cursor))
    return name, task.short
