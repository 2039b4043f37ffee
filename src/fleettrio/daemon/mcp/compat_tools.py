"""Compatibility tools (`--names compat`) for agents written for another message bus.

Unlike the standard tools, these require an explicit acknowledgement with `inbox_ack`.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from fleettrio.core.fleet.roster import Target
from fleettrio.daemon.mcp.arguments import ExpiresS, Limit, Text, When
from fleettrio.daemon.mcp.context import Call, Refusal, ToolResult
from fleettrio.daemon.mcp.formatting import report, with_warnings
from fleettrio.daemon.mcp.message_tools import fetch
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.ids import Gid, short_id
from fleettrio.limits import MAX_POLL_S
from fleettrio.schema import InboxRows
from fleettrio.schema.base import Line
from fleettrio.transports.text.sanitise import one_line

_MAX_PREVIEWS = 3


class MsgSendArgs(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Arguments of `msg_send`."""

    to: Line = ""
    body: Text
    kind: Literal["directive", "handoff", "warning", "reply", "ack"] = "directive"
    reply_to: Annotated[Line, Meta(description="for kind=reply: the message id")] = ""
    when: When = "idle"
    expires_s: ExpiresS = 0
    claim: str = ""


class InboxReadArgs(msgspec.Struct, forbid_unknown_fields=True):
    """Arguments of `inbox_read`."""

    wait_s: Annotated[float, Meta(ge=0, description=f"seconds; default 0, max {MAX_POLL_S:g}")] = 0
    limit: Limit = 20


class InboxAckArgs(msgspec.Struct, forbid_unknown_fields=True):
    """Arguments of `inbox_ack`."""

    cursor: Annotated[int, Meta(ge=0, description="from the last result; default: all")] = 0


class SessionWakeArgs(msgspec.Struct, forbid_unknown_fields=True):
    """Arguments of `session_wake`."""


async def msg_send(call: Call, params: MsgSendArgs) -> ToolResult:
    if params.kind == "ack":
        raise Refusal("usage", "acknowledgements are not sent: they would wake the other agent", "use inbox_ack")
    if params.kind == "reply":
        result = await call.request("reply", re=await _reply_target(call, params), body=params.body.encode())
        return report(call, result.messages)
    result = await call.request(
        "send",
        to=[params.to] if params.to else [],
        body=params.body.encode(),
        intent=params.kind,
        when=params.when,
        expires_s=params.expires_s or None,
        claim=params.claim,
        cwd=call.cwd,
    )
    return with_warnings(report(call, result.messages), result.warnings)


async def _reply_target(call: Call, params: MsgSendArgs) -> str:
    """Return the message to reply to. Raises `Refusal` if `to` names someone other than its sender."""
    given = params.reply_to or "@last"
    if not params.to:
        return given
    original = await Lookup(call.context.executor).to_reply(given, Gid(call.caller.gid))
    roster = call.context.executor.gateway.roster
    named = roster.resolve(params.to)
    if isinstance(named, Target) and named.gid == original.sender:
        return original.msg_id
    sender = roster.address(original.sender, original.from_host)
    text = f"msg_send: a reply to {short_id(original.msg_id)} would go to {sender}, not {params.to}; nothing was sent"
    raise Refusal("usage", text, "give the id of that agent's message in reply_to, or omit to")


async def inbox_read(call: Call, params: InboxReadArgs) -> ToolResult:
    return await fetch(call, sender="", limit=params.limit, wait_s=params.wait_s)


async def inbox_ack(_call: Call, _params: InboxAckArgs) -> ToolResult:
    """Report success. As for every tool, the acknowledgement happens before the handler runs."""
    return ToolResult({"acked": True}, "Marked as read.")


async def session_wake(call: Call, _params: SessionWakeArgs) -> ToolResult:
    rows: InboxRows = await call.request("inbox", limit=_MAX_PREVIEWS)
    first = [
        {"id": view.short, "from": view.sender, "begins": one_line(view.preview, 80)}
        for view in rows.messages[:_MAX_PREVIEWS]
    ]
    lines = [f"{rows.total} unread", *(f"{entry['id']} from {entry['from']}: {entry['begins']}" for entry in first)]
    return ToolResult({"unread": rows.total, "first": first}, "\n".join(lines))
