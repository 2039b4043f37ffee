"""Start and stop agents on any host, and clean up after them."""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Commit, Line, Methods, Path
from fleettrio.schema.messages import MessageView

__all__ = ("BRANCH_PREFIX", "ControlResult", "Orphan", "Permit", "Prune", "Pruned", "Spawn", "StartPoint", "Stop")

BRANCH_PREFIX = "fleettrio/"
"""With the agent's name and the start of its global id, the branch of its worktree."""


class StartPoint(msgspec.Struct, forbid_unknown_fields=True):
    """A commit that `project.import` has put on the host."""

    project: Commit
    """The project's root commit."""
    commit: Commit
    folder: Annotated[str, Meta(max_length=1000)] = ""
    """The agent's working directory, relative to the top of the worktree."""


class Permit(msgspec.Struct, forbid_unknown_fields=True):
    """What the client of a run's built-in profile may do."""

    everything: bool = False
    """Whether it runs outside the boundary, and every request is approved."""
    prefixes: Annotated[list[Path], Meta(max_length=128)] = []
    """The starts of simple commands that are approved in any case."""
    read: Annotated[list[Path], Meta(max_length=128)] = []
    write: Annotated[list[Path], Meta(max_length=128)] = []
    """The last two are further paths inside the boundary."""
    closed: list[Path] = msgspec.field(default_factory=lambda: ["~"])
    """The folders in which only toolchains and those paths can be read. `~` is the home folder."""
    abi: int = 9
    """The newest version of Landlock to use: the one with which the run's base has passed."""
    model: Line = ""
    """The client's model, if not its default."""
    journal: Path = ""
    """If set, the client runs without a terminal, and its denials and usage are recorded in this file."""
    overage: bool = False
    """Whether a client without a terminal may go on with paid usage beyond its subscription."""


class Spawn(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Start an agent from one of a host's profiles."""

    profile: Line
    host: Line = ""
    """Defaults to this host."""
    name: Line = ""
    """The agent's name. If empty, the target host derives it from the profile's name."""
    cwd: Path = ""
    """A path on the target host, under one of the profile's roots, that starts with `/` or `~/`.

    Defaults to the profile's directory.
    """
    worktree: bool = False
    """Give the agent its own git worktree and branch of the repository at `cwd`."""
    groups: Annotated[list[Line], Meta(max_length=32)] = []
    brief: bytes | None = None
    """The initial prompt, sent once the agent is ready."""
    start: StartPoint | msgspec.UnsetType = msgspec.UNSET
    """Give the agent a worktree at this commit, of the clone at `cwd` or else of the host's own repository."""
    permit: Permit | msgspec.UnsetType = msgspec.UNSET
    """Only for a run's runner. A configured profile ignores it, and keeps its own options."""


class Stop(msgspec.Struct, forbid_unknown_fields=True):
    """Stop an agent permanently and delete its inbox. Queued messages fail."""

    target: Line
    """`name`, `name@host`, a global id, or the id of the SPAWN request that started the agent."""
    reason: Line = ""
    """A reason to record with the request."""
    discard_ignored: bool | msgspec.UnsetType = msgspec.UNSET
    """Remove the worktree even if it has ignored files. This also applies to an agent that was stopped earlier."""
    as_member: bool | msgspec.UnsetType = msgspec.UNSET
    """Fail with `open-tasks`, `other-spawner` or `other-project` instead of stopping such a member of a group."""
    project: Commit | msgspec.UnsetType = msgspec.UNSET
    """With `as_member`: the caller's root commit."""


class ControlResult(msgspec.Struct):
    """A submitted spawn or stop request.

    To follow it, call `wait` with `until` set to `delivered`. Its final state is `ready`, `done` or `failed`.
    """

    message: MessageView
    gid: str
    """The global id of the agent being started or stopped."""
    host: str
    brief: str = ""
    """The message id of the initial prompt, which is sent when the agent is ready and fails if it cannot start."""


class Prune(msgspec.Struct, forbid_unknown_fields=True):
    """List or remove the panes, worktrees, projects and inboxes of agents that no longer exist, and runs."""

    take: bool = False
    """Remove them instead of only listing them."""
    project: str = ""
    """Of the runs, only those with this root commit."""


class Orphan(msgspec.Struct):
    """A resource left behind by an agent that no longer exists."""

    kind: str
    """`pane`, `worktree`, `project`, `inbox` or `run`. The command adds `branch`."""
    what: str
    """The resource's name or path."""
    detail: str
    gone: bool = False
    """Whether this call removed the resource. If not, `detail` gives the reason."""


class Pruned(msgspec.Struct):
    """The resources that `prune` found."""

    orphans: list[Orphan]


METHODS: Methods = {
    "prune": (Prune, Pruned),
    "spawn": (Spawn, ControlResult),
    "stop": (Stop, ControlResult),
}
