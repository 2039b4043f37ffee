"""Parameter and result types for every method of the daemon's local socket.

A client calls `hello` first. Bytes are encoded as base64, and timestamps are milliseconds since the Unix epoch.
Parameters are bounded, and a request that exceeds a bound is rejected before it has any effect.

Each module defines the types and methods of one subject, and `METHODS` combines them. The socket API reference is
generated from these docstrings.
"""

from __future__ import annotations

from fleettrio.schema import (
    activity,
    agents,
    asks,
    base,
    claims,
    dead_letters,
    files,
    fleet,
    history,
    hooks,
    mcp,
    messages,
    metrics,
    operator,
    overview,
    pauses,
    regions,
    relaunch,
    rotation,
    sends,
    spawns,
    steering,
)
from fleettrio.schema.agents import AgentView, Attach, Attached, Detach, Resting, Token, Unavailable
from fleettrio.schema.base import Done, Empty, Hello, Welcome
from fleettrio.schema.files import FileView
from fleettrio.schema.fleet import (
    CLOCK_WARN_MS,
    KEPT_OFF,
    BridgeView,
    Check,
    DoctorReport,
    Fleet,
    ForgetHost,
    HostView,
    LeadView,
    Ping,
    Pong,
    Reloaded,
    Status,
)
from fleettrio.schema.history import History, HistoryMessage, HistoryResult
from fleettrio.schema.hooks import Hook, HookAnswer
from fleettrio.schema.mcp import Mcp
from fleettrio.schema.messages import (
    Body,
    BodyOf,
    Cancel,
    Confirm,
    Framed,
    Inbox,
    InboxMessage,
    InboxRows,
    JournalLine,
    MessageView,
    Pull,
    Pulled,
    Show,
    Shown,
    Trace,
    Traced,
    Wait,
    Waited,
)
from fleettrio.schema.metrics import Metrics
from fleettrio.schema.sends import (
    Broadcast,
    Coord,
    NotSent,
    Reply,
    Retry,
    Send,
    SendMany,
    SendResult,
    Sent,
    SentMany,
    SentStatus,
)
from fleettrio.schema.spawns import ControlResult, Orphan, Prune, Pruned, Spawn, Stop

__all__ = (
    "CLOCK_WARN_MS",
    "KEPT_OFF",
    "METHODS",
    "AgentView",
    "Attach",
    "Attached",
    "Body",
    "BodyOf",
    "BridgeView",
    "Broadcast",
    "Cancel",
    "Check",
    "Confirm",
    "ControlResult",
    "Coord",
    "Detach",
    "DoctorReport",
    "Done",
    "Empty",
    "FileView",
    "Fleet",
    "ForgetHost",
    "Framed",
    "Hello",
    "History",
    "HistoryMessage",
    "HistoryResult",
    "Hook",
    "HookAnswer",
    "HostView",
    "Inbox",
    "InboxMessage",
    "InboxRows",
    "JournalLine",
    "LeadView",
    "Mcp",
    "MessageView",
    "Metrics",
    "NotSent",
    "Ordered",
    "Orphan",
    "Ping",
    "Pong",
    "Prune",
    "Pruned",
    "Pull",
    "Pulled",
    "Reloaded",
    "Reply",
    "Resting",
    "Retry",
    "Send",
    "SendMany",
    "SendResult",
    "Sent",
    "SentMany",
    "SentStatus",
    "SentWord",
    "Show",
    "Shown",
    "Spawn",
    "Status",
    "Stop",
    "Token",
    "Trace",
    "Traced",
    "Unavailable",
    "Wait",
    "Waited",
    "Welcome",
)

METHODS: base.Methods = {
    **base.METHODS,
    **sends.METHODS,
    **messages.METHODS,
    **files.METHODS,
    **history.METHODS,
    **agents.METHODS,
    **fleet.METHODS,
    **rotation.METHODS,
    **regions.METHODS,
    **pauses.METHODS,
    **steering.METHODS,
    **claims.METHODS,
    **asks.METHODS,
    **spawns.METHODS,
    **relaunch.METHODS,
    **dead_letters.METHODS,
    **hooks.METHODS,
    **mcp.METHODS,
    **operator.METHODS,
    **overview.METHODS,
    **activity.METHODS,
    **metrics.METHODS,
}


# Names from release 0.1.0.
Ordered = ControlResult
SentWord = SentStatus
