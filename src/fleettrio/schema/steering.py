"""See what an agent is doing, interrupt it, and decide its permission requests."""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.agents import Unavailable
from fleettrio.schema.base import Line, Methods

__all__ = ("Decide", "Decided", "DialogView", "Interrupt", "Interrupted", "Peek", "Peeked", "TaskView")


class Peek(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Ask an agent's host what the agent is doing. Operator only; another host requires the `peek` grant."""

    agent: Line
    """`name` or `name@host`."""
    lines: Annotated[int, Meta(ge=0, le=200)] = 40
    """The number of lines of output."""
    displayed: bool = False
    """Whether the caller prints the result on its terminal, so that later commands there may decide its request."""


class TaskView(msgspec.Struct, kw_only=True):
    """A message that an agent is working on, or that is queued for it."""

    msg_id: str
    short: str
    trace_id: str
    sender: str = msgspec.field(name="from")
    text: str
    """The sanitised start of the body: 2,000 characters of the current task, and 200 of a queued one."""
    since: int
    """When the agent received the message or, if it is queued, when it arrived."""
    waits_for: str = ""
    """For a task between two turns, a description of its pending work."""
    progress: str = ""
    """The sanitised final messages of its earlier turns: 4,096 characters for the current task, and 400 for another."""


class DialogView(msgspec.Struct, kw_only=True):
    """The dialog at which an agent is blocked."""

    request: str
    """The id to pass to `approve` or `deny`. Empty if the dialog can only be answered in the agent's terminal."""
    text: str
    """What the agent asks for, sanitised. Empty if only `output` shows it."""
    incomplete: bool = False
    """Whether `text` was cut, at 128 KiB."""


class Peeked(msgspec.Struct, kw_only=True):
    """What an agent is doing, as its own host reports it. Times are adjusted to this host's clock."""

    agent: str
    """`name@host`."""
    status: str
    """The agent's state, such as `idle`, `working` or `blocked`."""
    since: int
    """When the agent entered that state."""
    paused: str = ""
    """Who paused delivery to the agent; empty if it is not paused."""
    turn: str = ""
    """The id of the running turn, to pass to `interrupt`. Empty if no turn is running."""
    task: TaskView | None = None
    """The message that the agent is working on or, between turns, the oldest task that waits for pending work.

    Null if there is none, as in a turn that its operator started.
    """
    waiting: list[TaskView] = []
    """The first 20 of the other tasks that wait for pending work, or that its workers have fetched."""
    queued: int = 0
    """The number of messages that are queued for the agent, from any host."""
    queue: list[TaskView] = []
    """The first 20 of them."""
    dialog: DialogView | None = None
    output: str = ""
    """The last lines of the agent's screen or output, sanitised and cut to 16 KiB. They are not stored."""
    attach: str = ""
    """The shell command that opens the agent's pane on its host, if there is one."""
    may: list[str] = []
    """Which of `interrupt`, `approve` and `stop` this host's operator may do to the agent."""
    unavailable: Unavailable | None = None
    """Set while the agent's model cannot be used."""
    project: str = ""
    branch: str = ""
    """The last two are as in `places`."""
    active_at: int = 0
    """The time of its last activity: the start of its task, a model's or script's output, or a tool's start or end.

    It is 0 if none is known.
    """


class Interrupt(msgspec.Struct, forbid_unknown_fields=True):
    """End an agent's running turn. The agent and its inbox remain.

    Anyone may interrupt a turn that received their own message. Any other turn takes an operator, and on another host
    the `interrupt` grant.
    """

    agent: Line
    """`name` or `name@host`."""
    turn: Line = ""
    """The turn that `peek` reported. By default, the one that is running when the agent's host is first asked."""


class Interrupted(msgspec.Struct):
    """The agent's host has seen the turn end."""

    agent: str
    """`name@host`."""
    tasks: list[str]
    """The ids of the messages that the turn had received."""


class Decide(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Decide an agent's permission request. Operator only; another host requires the `approve` grant.

    - `approve`: Allow the request, once.
    - `deny`: Refuse the request.
    """

    agent: Line
    """`name` or `name@host`."""
    request: Line = ""
    """The request's id. By default, the last one that `peek` returned to the caller's process group, or else
    `displayed` on its terminal. A connection with `background` does not count."""
    incomplete: bool = False
    """Approve the request even if its text was cut."""


class Decided(msgspec.Struct):
    """The agent's harness has received the decision."""

    agent: str
    """`name@host`."""
    request: str
    approved: bool
    text: str = ""
    """The request, as `peek` reports it. Empty if this host has not seen it."""


METHODS: Methods = {
    "peek": (Peek, Peeked),
    "interrupt": (Interrupt, Interrupted),
    "approve": (Decide, Decided),
    "deny": (Decide, Decided),
}
