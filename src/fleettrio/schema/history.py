"""List and search the text of sent and received messages."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Line, Methods
from fleettrio.schema.files import FileView

__all__ = ("MAX_LIMIT", "History", "HistoryMessage", "HistoryResult", "OutcomeFilter")

MAX_LIMIT = 1000
_Number = Annotated[int, Meta(ge=0, le=2**62)]
OutcomeFilter = Literal["", "pending", "unanswered", "answered", "failed", "unknown", "cancelled"]


class History(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """Return the newest messages that match all the filters, with their text.

    An agent sees the messages that it sent or received, and the operator sees all of this host's. Nothing is fetched or
    acknowledged.
    """

    agent: Line = ""
    """Only messages from or to this agent."""
    search: Annotated[str, Meta(max_length=1000)] = ""
    """Only messages that contain each of these words and "quoted phrases", in any case, also inside a word."""
    trace: Line = ""
    """Only this conversation: a trace id, a message id, or a prefix or suffix of either."""
    since: _Number = 0
    """Only messages created at or after this time."""
    limit: Annotated[int, Meta(ge=1, le=MAX_LIMIT)] = 50
    """Return at most this many messages. Fewer are returned if they are very long."""
    before: _Number = 0
    """The `before` of the previous result, to continue with older messages."""
    after: _Number = 0
    """The `newest` of an earlier result, to get only the messages stored since. One may be returned again."""
    framed: bool = False
    """If the caller is an agent, fill in `framed` on the messages that others sent."""
    outcome: OutcomeFilter = ""
    """Only messages with this outcome, as for `overview`."""
    fold: bool = False
    """For the operator: return at most 10 messages of the bulk traffic that `overview` folds."""


class HistoryMessage(msgspec.Struct, kw_only=True):
    """A sent or received message. One between two agents of this host appears once, and so does a broadcast."""

    msg_id: str
    short: str
    """The short form of the id."""
    sender: str = msgspec.field(name="from")
    """`name@host`."""
    to: str
    """The recipient, or the group of a broadcast."""
    text: str
    """The whole body, sanitised for display."""
    ts: int
    """When the message was created."""
    trace_id: str
    """The id shared by all messages of a conversation."""
    re: str | None
    """The id of the message that this one replies to."""
    kind: str
    """The message type, such as `SEND`, `REPLY` or `ASK`."""
    state: str
    """The delivery state, as for `show`, or `answered` once the message has a reply."""
    reason: str = ""
    """A machine-readable reason for the state, if any."""
    framed: str = ""
    """The message, quoted as a record for an agent to read, if that was requested."""
    files: list[FileView] = []
    """The attachments."""
    erased: bool = False
    """Whether the message was erased. `text` is then a placeholder."""


class HistoryResult(msgspec.Struct):
    """Messages in the order in which this host sent or received them, oldest first."""

    messages: list[HistoryMessage]
    more: bool
    """Whether older messages match too."""
    before: int = 0
    """If `more` is true, pass this in the next request to get them."""
    folded: bool = False
    """Whether `fold` left out a match."""
    newest: int = 0
    """The position of the newest message, for `after`; 0 if there is none."""


METHODS: Methods = {"history": (History, HistoryResult)}
