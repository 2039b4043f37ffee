"""The `hello` handshake and the types that all socket methods share."""

from typing import Annotated

import msgspec
from msgspec import Meta

__all__ = (
    "Commit",
    "Depth",
    "Done",
    "Empty",
    "Hello",
    "Line",
    "Path",
    "Pid",
    "Seconds",
    "Welcome",
)

Line = Annotated[str, Meta(max_length=256)]
"""A name, address, id or label. The limit fits every valid value and keeps log lines short."""
Path = Annotated[str, Meta(max_length=4096)]
Commit = Annotated[str, Meta(pattern=r"^[0-9a-f]{40}(?:[0-9a-f]{24})?\Z")]
Seconds = Annotated[float, Meta(ge=0)]
DEPTH_LIMIT = 65_536
Depth = Annotated[int, Meta(ge=1, le=DEPTH_LIMIT)]
"""A number of agent-to-agent hops since operator input."""
Pid = Annotated[int, Meta(ge=0, le=2**31 - 1)]


class Empty(msgspec.Struct, forbid_unknown_fields=True):
    """The parameters of methods that take none.

    - `status`: Return the state of the daemon, its broker connection and the fleet.
    - `list`: List the hosts and agents in the fleet.
    - `places`: Return each agent's project, branch and task.
    - `doctor`: Run the daemon's diagnostic checks.
    - `reload`: Reload the fleet file.
    - `accept_clock`: Confirm that this host's clock is correct after it was ahead.
    - `leave_safe`: Leave the safe mode that the daemon enters after repeated crashes.
    - `copy_ended`: Confirm that no other machine still uses this host's key.
    - `regions_reload`: Apply the `[regions]` section of the configuration file. Operator only.
    - `down`: Stop the daemon.
    - `beside`: Return the caller's queued messages and the events since the operator was last active.
    - `metrics`: Return the daemon's Prometheus metrics.
    - `relaunch.candidates`: List the local agents, and whether each ended with the previous daemon.
    """


class Done(msgspec.Struct):
    """The result of a successful request that returns no data."""

    detail: str = ""
    """A one-sentence summary for display."""


class Hello(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Identify the client. Call this first on a new connection."""

    token: Line = ""
    """An agent's or the operator's token. Without one, the caller is identified by its process and terminal."""
    version: Line = ""
    """The client's version."""
    background: bool = False
    """Set this in a client that polls, so that it neither counts as operator activity nor attracts the bell."""


class Welcome(msgspec.Struct):
    """The identities of the daemon and the caller."""

    host: str
    version: str
    caller: str
    """The name that this connection acts as; empty if the caller was not identified."""
    gid: str
    """The caller's global id."""
    is_person: bool
    """Whether the caller is the host's operator."""
    caller_problem: str = ""
    """Why the caller could not be identified."""
    pid: int = 0
    """The daemon's process id."""
    is_nobody: bool = False
    """Whether the caller is unidentified and not known to be an agent, like a script with no terminal or token."""
    broker: str = ""
    """As in `status`, which also lists every agent and so costs far more."""


Methods = dict[str, tuple[type[msgspec.Struct], type[msgspec.Struct]]]
"""Maps a method name to its parameter type and result type."""

METHODS: Methods = {
    "hello": (Hello, Welcome),
}
