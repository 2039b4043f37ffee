"""Start agents again after a reboot."""

import msgspec

from fleettrio.schema.base import Empty, Line, Methods

__all__ = ("Candidate", "Candidates", "RelaunchReport", "Relaunched", "Respawn")


class Candidate(msgspec.Struct, kw_only=True):
    """A local agent, with the details that are needed to start it again."""

    gid: str
    name: str
    state: str
    """`running`, `starting` (running, but its state is not known yet), `lost` (ended with the previous daemon) or
    `away`."""
    is_spawned: bool
    harness: str
    cwd: str
    session: str
    """The harness's latest session id; empty if unknown."""
    program: int
    """The process id that the harness last had; 0 if unknown."""
    is_held: bool = False
    """Whether the daemon runs its command, but does not start it because variables are missing or have changed."""


class Candidates(msgspec.Struct):
    """All agents on this host, by name. Operator only."""

    agents: list[Candidate]


class Respawn(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Start a spawned or held agent again, with the same gid and directory. Operator only."""

    name: Line
    fresh: bool = False
    """Start a new conversation."""
    dry_run: bool = False
    """Only check whether the agent can be started."""
    accept: list[str] = []
    """The variables and parts of the profile to take as they are now."""


class Relaunched(msgspec.Struct):
    """The outcome for one agent."""

    name: str
    outcome: str
    """`resumed`, `fresh` (started with a new conversation), `running` (left alone) or `failed`."""
    reason: str = ""
    """For `failed`, a code such as `cwd`, `command`, `record`, `settings`, `died` or `limit`."""
    detail: str = ""
    """For `failed`, a description of the problem. Otherwise, what is not known about the agent's earlier settings."""
    dropped: list[str] = []
    """The options of the original command line that were not kept."""
    differences: list[str] = []
    """For `settings`, the options, variables and parts of the profile that are missing or have changed."""
    restored: list[str] = []
    """The variables that were set or unset as at the agent's start, because they differ now."""


class RelaunchReport(msgspec.Struct):
    """The output of `fleettrio relaunch --json`."""

    agents: list[Relaunched]


METHODS: Methods = {
    "relaunch.candidates": (Empty, Candidates),
    "relaunch.respawn": (Respawn, Relaunched),
}
