"""Start and stop agents on any host, and clean up after them."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Line, Methods, Path
from fleettrio.schema.messages import MessageView

__all__ = ("ControlResult", "Ordered", "Orphan", "Prune", "Pruned", "Spawn", "Stop")


class Spawn(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Start an agent from one of a host's profiles."""

    profile: Line
    host: Line = ""
    """Defaults to this host."""
    name: Line = ""
    """The agent's name. If empty, the target host derives it from the profile's name."""
    cwd: Path = ""
    """An absolute path on the target host, under one of the profile's roots. Defaults to the profile's directory."""
    worktree: bool = False
    """Give the agent its own git worktree and branch of the repository at `cwd`."""
    groups: Annotated[list[Line], Meta(max_length=32)] = []
    brief: bytes | None = None
    """The initial prompt, sent once the agent is ready."""


class Stop(msgspec.Struct, forbid_unknown_fields=True):
    """Stop an agent permanently and delete its inbox. Queued messages fail."""

    target: Line
    """`name`, `name@host`, a global id, or the id of the SPAWN request that started the agent."""
    reason: Line = ""
    """A reason to record with the request."""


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
    """List or remove the panes, worktrees and inboxes of agents that no longer exist."""

    take: bool = False
    """Remove them instead of only listing them."""


class Orphan(msgspec.Struct):
    """A resource left behind by an agent that no longer exists."""

    kind: str
    """`pane`, `worktree` or `inbox`."""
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


# Names from release 0.1.0.
Ordered = ControlResult
