"""Address several agents at once, see where they work, and put them away."""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Done, Empty, Line, Methods, Path
from fleettrio.schema.keys import StrandedTasks
from fleettrio.schema.relaunch import Relaunched
from fleettrio.schema.steering import TaskView

__all__ = (
    "RELAUNCH_S",
    "SKIPPED",
    "Keep",
    "Member",
    "Members",
    "Place",
    "Places",
    "RelaunchOn",
    "Team",
    "TeamReport",
    "TeamResult",
)

SKIPPED = ("open-tasks", "other-spawner", "other-project")
"""The reasons for which `stop` and `keep` leave a member of a group alone."""
RELAUNCH_S = 180.0
"""How long `relaunch.on` may take."""


class Team(msgspec.Struct, forbid_unknown_fields=True):
    """Resolve names, roles and groups to agents. An address that matches none is an error."""

    addresses: Annotated[list[Line], Meta(min_length=1, max_length=100)]
    stopped: bool = False
    """Include the stopped agents whose worktree remains, if the caller may fetch it."""
    local: bool = False
    """A name without a host matches only an agent of this host."""
    cwd: Path = ""
    """The operator's working directory, which determines its project."""


class Member(msgspec.Struct, kw_only=True):
    """One of the agents that were named."""

    gid: str
    name: str
    host: str
    address: str
    """`name@host`."""
    in_group: bool = False
    """Whether only a role or group selected it."""
    is_stopped: bool = False
    problem: str = ""
    """Why its host cannot be asked now."""
    is_foreign: bool = False
    """Whether it works in another project than the caller, or is a stopped namesake whose project is in doubt."""
    sends_side_work: bool = True
    """Always true: every host supports `side_work` in `work.pack`."""


class Members(msgspec.Struct):
    """The agents, each once."""

    members: list[Member]
    unanswered: dict[str, str] = {}
    """The hosts that did not list their stopped agents, each with the reason."""
    project: str = ""
    """The root commit of the caller's repository, if it has one."""
    warnings: list[str] = []
    """They name the agents whose worktree lacks the caller's HEAD."""


class Keep(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """End a spawned agent's program, and keep its inbox, worktree and conversation. Needs the `manage` grant."""

    host: Line
    agent: Line
    """The agent's global id."""
    as_member: bool = False
    project: Line = ""
    """The last two are as for `stop`."""


class RelaunchOn(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Run `fleettrio relaunch NAME` on a host, with its daemon's environment. Needs the `manage` grant."""

    host: Line
    name: Line
    fresh: bool = False
    dry_run: bool = False
    accept: list[Line] = []
    options: Line = ""
    """The value of `--with`."""


class Place(msgspec.Struct, kw_only=True):
    """Where an agent works, and on what."""

    gid: str
    project: str = ""
    """The name of its repository's folder; empty outside a repository."""
    branch: str = ""
    task: TaskView | None = None
    """As in `peek`, with 200 characters of its text."""


class Places(msgspec.Struct):
    """The agents of this host, and of those that it may peek at and that answer within a second. Operator only."""

    places: list[Place]
    unanswered: list[str] = []
    """The other hosts that were asked."""


class TeamResult(msgspec.Struct, kw_only=True):
    """The outcome of `spawn` or `stop` for one agent."""

    agent: str
    outcome: str
    """`ready`, `blocked`, `started` (if it cannot be seen), `stopped`, `kept`, `skipped`, `pending` or `failed`."""
    reason: str = ""
    detail: str = ""
    id: str = ""
    """The id of the request."""
    branch: str = ""
    """The branch of a new agent's worktree, on its host."""


class TeamReport(msgspec.Struct):
    """The output of `fleettrio spawn` and `stop` with `--json`, for a project or for several agents."""

    agents: list[TeamResult]
    base: str = ""
    """The commit at which the agents started."""
    sent: int = 0
    """The bytes that were sent for it."""
    queued: list[StrandedTasks] = []
    """After `stop`, the pool tasks that have no member left."""


METHODS: Methods = {
    "team": (Team, Members),
    "keep": (Keep, Done),
    "relaunch.on": (RelaunchOn, Relaunched),
    "places": (Empty, Places),
}
