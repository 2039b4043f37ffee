"""Checks and timeouts shared by the stories."""

from collections.abc import Callable, Sequence
from typing import Any

from fleettrio.demo.hosts import Host
from fleettrio.demo.lead import Lead, StoryFailed, Task
from fleettrio.demo.stage import WORKER, Stage
from fleettrio.errors import FAILED
from fleettrio.ids import Gid
from fleettrio.testing.hosts import Outcome

SYNC_TIMEOUT_S = 90.0
TURN_TIMEOUT_S = 120.0
REPLY_TIMEOUT_S = 180.0

Story = Callable[[Lead], None]


def agent(host: Host, address: str, status: str = "") -> dict[str, Any] | None:
    """Return a host's view of an agent, or None if the agent is unknown or does not have the given `status`."""
    agents = host.call("list", "--json").json()["agents"]
    found = (agent for agent in agents if agent["address"] == address and status in ("", agent["status"]))
    return next(found, None)


def gid_of(host: Host, address: str) -> Gid:
    """Return an agent's global id. Raises `StoryFailed` if the host does not know the agent."""
    found = agent(host, address)
    if found is None:
        raise StoryFailed(f"{address} is not in the roster of {host.name}")
    return Gid(found["gid"])


def expect_equal(what: str, actual: object, expected: object) -> None:
    """Raise `StoryFailed`, naming `what`, unless the two values are equal."""
    if actual != expected:
        raise StoryFailed(f"{what}: expected {expected}, got {actual}")


def expect_failure(result: Outcome, reason: str) -> None:
    """Raise `StoryFailed` unless a command run with `--json` reported that its message failed with `reason`."""
    if result.code != FAILED or not result.out or "messages" not in result.json():
        raise StoryFailed(f"{result.command}: expected a `{reason}` failure, got exit code {result.code}\n{result.err}")
    message = result.json()["messages"][0]
    expect_equal(result.command, (message["state"], message["reason"]), ("failed", reason))


def verify_replies(lead: Lead, tasks: Sequence[Task]) -> None:
    """Fetch and verify the reply to each task, and check that no message was delivered twice."""
    replies = lead.collect(tasks, REPLY_TIMEOUT_S)
    for task in tasks:
        lead.check(task, replies[task.msg_id])
    narrator = lead.stage.narrator
    narrator.passed(f"all {len(tasks)} tasks were answered, each with the right SHA-256: {ids(lead.stage, tasks)}")
    narrator.passed(f"{WORKER} has received {lead.check_no_duplicates()} messages so far, none of them twice")


def report_reply(lead: Lead, task: Task, number: int) -> None:
    narrator = lead.stage.narrator
    short = narrator.id(task.short)
    narrator.passed(f"{short}  {task.name}: reply verified ({len(task.body)} bytes, SHA-256 matches, number {number})")


def ids(stage: Stage, tasks: Sequence[Task]) -> str:
    return " ".join(stage.narrator.id(task.short) for task in tasks)
