"""Attach and detach local agents, and issue their tokens."""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Done, Line, Methods, Path, Pid

__all__ = (
    "AgentView",
    "Attach",
    "Attached",
    "Detach",
    "Resting",
    "Token",
    "Unavailable",
)


class Attach(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Register an agent on this host, or reattach an existing one by name."""

    name: Line = ""
    """The agent's name. If empty, it is derived from the harness and working directory."""
    role: Line = ""
    """A label of at most 64 printable characters."""
    takes: Line = ""
    """Delivery mode, `push` or `pull`. Defaults to push if a pane, command or transport is given, else pull."""
    groups: Annotated[list[Line], Meta(max_length=32)] | None = None
    """Groups to join; null keeps the current ones. A pull agent joins `all` to receive fleet-wide broadcasts."""
    pane: Line = ""
    """A tmux pane id (`%3`), optionally with its server's socket (`socket:%3`)."""
    command: Annotated[list[Path], Meta(max_length=64)] = []
    """The arguments of a command to run for each message, which it receives on standard input."""
    stream: bool = False
    """Keep `command` running and write one JSON line per message."""
    transport: Line = ""
    """The name of a transport: `http`, `codex-queue` or a plugin. Requires `target`."""
    target: Path = ""
    """The agent's address for `transport`."""
    harness: Line = ""
    """The program that the agent runs in, such as `claude`, if it cannot be detected."""
    cwd: Path = ""
    """The agent's working directory."""
    pid: Pid = 0
    """The agent's process id. The process must be running and belong to the same user."""
    reply: Annotated[str, Meta(pattern="^(auto|nag|manual)?$")] = ""
    """What happens if the agent does not reply.

    `auto` sends its final output, `nag` reminds it once and `manual` does nothing. Empty keeps the current setting,
    which is initially `auto`.
    """
    program: Pid = 0
    """The process id of the harness running in `pane`. The agent becomes away when that process exits."""
    session: Line = ""
    """The harness's own session id."""
    take: bool = False
    """Take over the name even if an active session is using it. Only the operator may do this."""
    env: bytes | msgspec.UnsetType = msgspec.UNSET
    """The environment for its command or transport: NUL-separated `NAME=value` entries. Only the operator's is used."""
    fresh: bool | msgspec.UnsetType = msgspec.UNSET
    """Start a new conversation for each task. If omitted, the agent keeps its setting."""


class Attached(msgspec.Struct):
    """An agent's identity and its new token."""

    gid: str
    """The agent's global id."""
    name: str
    host: str
    token: str
    """The value for `FLEETTRIO_TOKEN` in the agent's environment. It cannot be retrieved again."""
    is_new: bool
    """False if the agent already existed."""
    found: str = ""
    """Describes the program detected in the pane and whether it is ready for a message. Empty without a pane."""
    harness: str = ""
    """The harness that was given, or detected in the pane."""


class Detach(msgspec.Struct, forbid_unknown_fields=True):
    """End an agent's session, keeping its name and inbox."""

    name: Line
    forget: bool = False
    """Also remove the agent and its inbox permanently. Queued messages fail."""


class Token(msgspec.Struct, forbid_unknown_fields=True):
    """Issue a new token for an agent and revoke its previous one. Operator only."""

    name: Line
    """The agent's name. If there is no such agent, it is attached."""


class Unavailable(msgspec.Struct):
    """Why an agent's model cannot be used. Its messages stay queued, and pools pass it over."""

    reason: str
    """`usage-limit` or `overloaded`, which end by themselves, or `login` or `credit`, which need a person."""
    text: str
    """The client's own message, sanitised. Empty if it gave none, or its host does not announce it."""
    until: int | None = None
    """The reset time; null if it is unknown."""


class Resting(msgspec.Struct):
    """Why this host's pools pass an agent over while another member works."""

    failures: int
    """The number of this host's pool tasks that it has failed in a row."""
    reason: str
    """The reason code of the last one, if it had any."""
    until: int
    """When it gets one task as a trial."""


class AgentView(msgspec.Struct, kw_only=True):
    """An agent as listed in this host's roster."""

    gid: str
    """The agent's global id."""
    name: str
    host: str
    address: str
    """`name@host`."""
    role: str
    takes: str
    """Delivery mode, `push` or `pull`."""
    groups: list[str]
    status: str
    """The agent's state, such as `idle`, `working`, `blocked` or `away`. `bridged` if its host is."""
    since: int
    """When the agent entered that state."""
    harness: str
    path: str
    """The agent's transports in order of preference, such as `hook, tmux`."""
    wakes: bool
    """Whether a message can wake the agent when it is idle."""
    waiting: int
    """Number of messages queued for the agent. Always 0 for remote agents."""
    full: bool = False
    """Whether the agent's inbox is full."""
    paused: str = ""
    """Who paused delivery to the agent; empty if it is not paused."""
    inbox: str = ""
    """State of the agent's broker queue: `open`, `opening`, `waiting-for-lock`, `owned-elsewhere` or `local`."""
    profile: str = ""
    """The profile that this host spawned the agent from; empty for an attached agent."""
    attach: str = ""
    """The shell command that opens the agent's pane on this host, if it was started in one."""
    session: str = ""
    """The harness's own session id. On the agent's host, `session:<id>` works as an address."""
    pid: int = 0
    """The agent's process id, or 0 if unknown."""
    problem: str = ""
    """Why a local agent gets no messages: its screen is not recognised, or its program has failed or is held."""
    head: str = ""
    """The commit that the agent's git worktree was last seen at; empty if unknown."""
    about: str = ""
    """The program, version and mode of a local ACP agent. Empty until it is ready."""
    has_tools: bool = False
    """Whether a local ACP agent is connected to the MCP tools."""
    unavailable: Unavailable | None = None
    """Set while the agent's model cannot be used. Its `status` is then `blocked`."""
    resting: Resting | None = None
    """Set while it gets no pool tasks from this host, because it has failed too many."""
    fresh: bool = False
    """Whether each of its tasks starts a new conversation."""
    disconnected: bool = False
    """Whether a pull client has had no connection for a minute. A script may still be working between two commands."""
    room: int = 0
    """How many pool tasks its running workers can hold (see `work`), or 0 if it has none."""


METHODS: Methods = {
    "attach": (Attach, Attached),
    "detach": (Detach, Done),
    "token": (Token, Attached),
}
