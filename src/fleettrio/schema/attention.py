"""What needs the operator, the report of tasks, and calls to the hosts that this one manages."""

from typing import Annotated, Any

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Line, Methods

__all__ = (
    "AgentState",
    "Attention",
    "AttentionItem",
    "Dismiss",
    "Dismissed",
    "OnHost",
    "OnHostResult",
    "Report",
    "ShowAgentState",
    "ShowAttention",
    "ShowReport",
    "TaskReport",
)


class ShowAttention(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """List what needs the operator, on this host and those that it manages. Operator only.

    Other hosts have 0.8 seconds to answer.
    """

    local: bool = False
    """List only this host's items."""


class AttentionItem(msgspec.Struct, kw_only=True):
    """Something that needs the operator. It is listed until it is resolved or dismissed."""

    id: str
    """`ID@HOST`. It stays the same if the item comes back, which changes `since`."""
    kind: str
    """One of these, in the order of the list:

    - `unreached`: a host did not answer, so its items are unknown. Dismissing `all` leaves it.
    - `question`: an agent waits for the operator's answer.
    - `blocked`: an agent is at a dialog.
    - `unavailable`: an agent's model cannot be used.
    - `held`: messages wait for `resume`, because of a `loop`, or because they are `paused` or `restored`.
    - `stalled`: tasks wait for a pool or an agent that cannot work.
    - `inactive`: an agent has a task, and has shown no activity for 30 minutes.
    - `run`: a run has stalled, could not start, is `unreadable`, or has finished and was not fetched. `id` begins with
      its id.
    - `unfetched`: a stopped agent's worktree has work that was not fetched.
    - `task`: a task ended without an answer. An interrupted one is listed only if the operator sent it.
    - `unknown`: a sent message or request has no outcome, although it has expired or the broker has lost it.
    - `message`: the operator has an unread message.
    - `more`: a host has `count` older items of the kind `reason`, beyond the 100 that it lists.
    """
    host: str
    """The host that has the item. To act on a message of another host, use `on_host`."""
    since: int = 0
    """When it began, by that host's clock."""
    agent: str = ""
    """The agent concerned: a message's sender or a task's recipient. For `stalled` and `task`, it may be a pool."""
    msg_id: str = ""
    trace_id: str = ""
    target: str = ""
    """For `held` and `unavailable`, the value to pass to `resume`. Empty if everything is paused.

    For `stalled`, an agent to relaunch, if any. For `run`, its name.
    """
    state: str = ""
    """A task's outcome: `ended`, `failed`, `expired` or `unconfirmed`. For `run`, its state."""
    reason: str = ""
    """A code for the cause. For `unreached`, it is `offline`, `host-silent`, `not-granted`, `unknown-kind` (its release
    is too old) or that of another error. A finished run is `incomplete` unless `fleettrio review` would succeed."""
    until: int = 0
    """When a question expires or a limit is reset; 0 if unknown."""
    count: int = 1
    """For `held`, the number of messages, and for `run`, that of tasks."""
    preview: str = ""
    """The start of the message or task, or the text of the error. Notifications leave it out."""
    text: str = ""
    """A sentence for display."""
    command: str = ""
    """The command that resolves the item from this host, or shows how to."""


class Attention(msgspec.Struct):
    """What needs the operator."""

    items: list[AttentionItem]
    runs: list[AttentionItem] = []
    """The unfinished runs, whether or not they need the operator."""
    managed: list[str] = []
    """The other hosts that the list covers, including the unreached ones."""


class Dismiss(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Remove items from the `attention` list of every host that shows them. Nothing else changes. Operator only."""

    ids: Annotated[list[Line], Meta(max_length=1000)]
    """Item ids. Without `@HOST`, an id is this host's. A kind stands for all its items, and `all` for every kind."""
    local: bool = False
    """Dismiss only this host's items."""


class Dismissed(msgspec.Struct):
    """The result of `dismiss`."""

    count: int
    unknown: list[str] = []
    """The ids that name no listed item."""
    unreached: list[AttentionItem] = []
    """The hosts that did not answer. Their items may remain."""


class ShowReport(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """List the tasks that this host and those that it manages have sent or received, oldest first. Operator only."""

    since: Annotated[int, Meta(ge=0, le=2**62)]
    """Only tasks that were sent or changed at or after this time, or are still queued or being worked on."""
    after: Line = ""
    """The `after` of the previous result, to continue."""
    limit: Annotated[int, Meta(ge=1, le=500)] = 200
    senders: Annotated[list[Line], Meta(max_length=1000)] | None = None
    """If set, list only this host's records, without the tasks that it received from these hosts."""


class TaskReport(msgspec.Struct, kw_only=True):
    """A task to one recipient, as its sender's host records it or, if that host is not asked, its recipient's."""

    msg_id: str
    gid: str
    """The recipient's global id."""
    host: str
    """The host that supplied this record."""
    sender: str = msgspec.field(name="from")
    agent: str
    """The recipient, or the pool until a member has the task."""
    outcome: str
    """`answered`, `ended`, `failed`, `expired`, `cancelled` or `unconfirmed`. An open task is `pending`, `unknown` or
    `delivered`."""
    reason: str
    detail: str
    sent_at: int
    duration_ms: int | None
    """The time from its delivery to its outcome, or until now. Null if it was not delivered."""
    request: str
    """The start of the task's text."""
    answer: str
    """The start of the answer, if its text is still stored."""
    answered_by: str | None
    """The id of the answer."""
    is_blocked: bool = False
    """Whether it is `delivered`, and its agent is at a dialog."""


class Report(msgspec.Struct):
    """One page of tasks."""

    tasks: list[TaskReport]
    after: str = ""
    """If more tasks match, pass this in the next request."""
    unreached: list[AttentionItem] = []
    """The hosts whose tasks may be missing."""


class ShowAgentState(msgspec.Struct, forbid_unknown_fields=True):
    """Return the state of an agent, for a script that waits for it."""

    agent: Line


class AgentState(msgspec.Struct):
    """The state of an agent."""

    address: str
    state: str
    """Its status as in `list`, `offline` if its host is, or `queued` if it is idle with messages still to handle.

    For another host's agent, only the messages from this host count.
    """


class OnHost(msgspec.Struct, forbid_unknown_fields=True):
    """Call a method on a host that this one manages, as that host's operator. Operator only."""

    host: Line
    method: Line
    """`show`, `body`, `framed`, `files`, `download`, `inbox`, `pull`, `confirm`, `reply`, `answer`, `wait`, `history`,
    `attention`, `dismiss` or `report`. It must return within 10 seconds."""
    params: dict[str, Any] = {}


class OnHostResult(msgspec.Struct):
    """The response of a managed host."""

    result: dict[str, Any]
    """The method's result, sanitised. Each `short` has the form `ID@HOST`, which commands accept."""


METHODS: Methods = {
    "attention": (ShowAttention, Attention),
    "dismiss": (Dismiss, Dismissed),
    "report": (ShowReport, Report),
    "agent_state": (ShowAgentState, AgentState),
    "on_host": (OnHost, OnHostResult),
}
