"""The operator's overview of queues, pauses and recent conversations."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Line, Methods
from fleettrio.schema.history import OutcomeFilter
from fleettrio.schema.messages import MessageView

__all__ = ("Overview", "PauseView", "QueueView", "ShowOverview")


class ShowOverview(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Return this host's queues, pauses and recent conversations. Operator only."""

    conversations: Annotated[int, Meta(ge=1, le=200)] = 50
    """The maximum number of conversations to list."""
    agent: Line = ""
    """Only conversations with a message from or to this agent."""
    outcome: OutcomeFilter = ""
    """Only conversations with a message that has this outcome. With `agent`, one message must meet both.

    `pending` is not delivered yet, and `unanswered` is delivered and awaits a reply. `failed` includes messages that
    expired, or whose turn ended without a reply. `unknown` may have been delivered.
    """
    fold: bool = False
    """List only the newest 3 conversations of each requester's bulk traffic.

    That is more than 20 conversations with one agent, or more than 50 with others, among those searched. An open
    or failed task is never folded.
    """
    quick: bool = False
    """Search only the newest 2,000 sent and received messages, unless the result for older ones is cached."""


class QueueView(msgspec.Struct):
    """The messages that are queued for one agent. For a remote agent, only those sent from this host count."""

    gid: str
    """The agent's global id."""
    count: int
    oldest_at: int
    """When the oldest message arrived here or, for a remote agent, was sent."""


class PauseView(msgspec.Struct, kw_only=True):
    """A pause that is in effect on one host."""

    scope: Literal["all", "host", "agent", "trace"]
    target: str
    """The value to pass to `resume`: `@host`, an agent's address or a trace id. Empty for `all`."""
    by: str
    """Who paused delivery."""
    at: int
    host: str = ""
    """The host on which it is in effect."""
    incoming_only: bool = False
    """Whether the target is another host or its agent. The target keeps working; only its messages are held."""


class Overview(msgspec.Struct, kw_only=True):
    """The current activity on this host."""

    queues: list[QueueView]
    """The queues that are not empty."""
    pauses: list[PauseView]
    """The pauses on this host."""
    remote_pauses: list[PauseView] = []
    """The pauses that other hosts have announced for their own agents."""
    loops: list[str]
    """The ids of the traces in which the loop guard holds messages."""
    conversations: list[MessageView]
    """The latest matching message of each trace, newest first, among the last 250,000 sent and received records each.

    Beyond the last 2,000 records, a trace that starts to match can take 30 seconds to appear.
    """
    folded: list[str] = []
    """The requesters whose conversations `fold` left out."""
    scheduled: list[MessageView] = []
    """The matching scheduled sends, earliest first."""
    blocked: dict[str, list[str]] = {}
    """For each open task of an agent that is at a dialog, the global ids of those recipients."""


METHODS: Methods = {
    "overview": (ShowOverview, Overview),
}
