"""Tools for sending and receiving messages."""

from __future__ import annotations

import json
from typing import Any

from fleettrio.daemon.api.mcp import arguments as args
from fleettrio.daemon.api.mcp.context import Call, Refusal, ToolResult
from fleettrio.daemon.api.mcp.formatting import (
    NOT_DELIVERED,
    POLL_AGAIN,
    all_failed,
    budget_for,
    max_messages,
    messages_result,
    page,
    report,
    sent_entries,
    timeout_result,
    wakes,
    with_warnings,
)
from fleettrio.daemon.api.views.lookup import Lookup
from fleettrio.errors import is_failure
from fleettrio.ids import Gid, short_id
from fleettrio.schema import Body, Pulled, Waited
from fleettrio.transports.nonces import new_nonce
from fleettrio.transports.text.sanitise import escape
from fleettrio.wire.envelope import Kind

__all__ = ("answer", "ask", "broadcast", "fetch", "parse_recipients", "poll", "read", "reply", "send", "wait_for")


async def send(call: Call, params: args.SendArgs) -> ToolResult:
    body, expires_s = params.text.encode(), params.expires_s or None
    if params.coord:
        result = await call.request("coord", coord_id=params.coord, body=body, expires_s=expires_s)
    else:
        result = await call.request(
            "send",
            to=parse_recipients(params.to),
            body=body,
            when=params.when,
            expires_s=expires_s,
            wants_reply=None if params.wants_reply else False,
            claim=params.claim,
            cwd=call.cwd,
            paths=params.paths,
            supersedes=params.supersedes,
            remind_s=params.remind_s,
            any=params.any,
            queue=params.queue,
            call=params.wait == "answer" and params.wait_s > 0,
        )
    if params.wait == "no" or not params.wait_s or all_failed(result.messages):
        return with_warnings(report(call, result.messages), result)
    ids = sorted({view.msg_id for view in result.messages})
    return with_warnings(await wait_for(call, ids, params.wait, params.wait_s), result)


def parse_recipients(to: str | list[str]) -> list[str]:
    """Parse recipients given as a list, as `a, b`, or as a list serialised to a string, as some clients do."""
    if isinstance(to, list):
        return to
    return [name for part in to.strip("[] ").split(",") if (name := part.strip("\"' "))]


async def wait_for(call: Call, ids: list[str], until: str, wait_s: float) -> ToolResult:
    """Wait for replies to the caller's messages, or for their delivery receipts."""
    waited = Waited(False, [], [], 0)

    async def attempt(limit_s: float) -> bool:
        nonlocal waited
        waited = await call.request("wait", ids=ids, until=until, limit_s=limit_s)
        return waited.done or bool(waited.questions)

    await call.checkpoint({"re": ids, "wait_s": wait_s}, until)
    await call.poll_with_progress(wait_s, attempt)
    return await _wait_result(call, waited, until)


async def _wait_result(call: Call, waited: Waited, until: str = "answer") -> ToolResult:
    """Format the outcome of a wait: replies, questions that must be answered first, or a timeout."""
    sent: dict[str, Any] = {"sent": sent_entries(call, waited.messages)}
    pending = [
        view.short for view in waited.messages if not (view.answered_by or is_failure(view.exit_code) or view.is_head)
    ]
    ids = sorted(set(pending))
    if until != "answer":
        next_step = f"To check later, call fleet_trace with id {', '.join(ids)}."
    elif wakes(call) and not any(view.kind == Kind.ASK for view in waited.messages):
        next_step = f"You can end your turn; replies will wake you. Or keep waiting: fleet_poll(re={json.dumps(ids)})"
    else:
        next_step = f"To keep waiting: fleet_poll(re={json.dumps(ids)})"
    next_step = call.interface.qualify(next_step)
    if waited.answers or waited.questions:
        extra = {**sent, "next": f"More replies are pending. {next_step}"} if pending else sent
        return await messages_result(call, [*waited.answers, *waited.questions], waited.cursor, extra)
    return report(call, waited.messages) if waited.done else timeout_result(sent, f"Sent. Do not resend. {next_step}")


async def poll(call: Call, params: args.PollArgs) -> ToolResult:
    if params.re:
        return await wait_for(call, params.re, call.until, params.wait_s)
    return await fetch(call, sender=params.sender, limit=params.limit, wait_s=params.wait_s)


async def fetch(call: Call, *, sender: str, limit: int, wait_s: float) -> ToolResult:
    """Fetch the caller's queued messages, waiting up to `wait_s` if there are none."""
    pulled, failed_before = Pulled([], 0), list[str]()

    async def attempt(limit_s: float) -> bool:
        nonlocal pulled
        pulled = await call.request("pull", sender=sender, limit=max_messages(call, limit), wait_s=limit_s)
        failed_before.extend(call.interface.qualify(line) for line in pulled.failed)
        return bool(pulled.messages or failed_before)

    if wait_s:
        await call.checkpoint({"from": sender, "limit": limit, "wait_s": wait_s}, "answer")
    await call.poll_with_progress(wait_s, attempt)
    extra = {NOT_DELIVERED: failed_before} if failed_before else {}
    if not pulled.messages:
        next_step = "No messages. You can end your turn; new messages will wake you." if wakes(call) else POLL_AGAIN
        return timeout_result({"messages": [], **extra}, next_step)
    return await messages_result(call, pulled.messages, pulled.cursor, extra)


async def read(call: Call, params: args.ReadArgs) -> ToolResult:
    """Return one page of a received message. This is a look-up, so its nonce confirms no delivery."""
    found: Body = await call.request("body", id=params.id)
    row = await Lookup(call.context.executor).to_read(found.msg_id, Gid(call.caller.gid))
    body = row.about.encode() or found.body
    short, length = short_id(row.msg_id), len(escape(body) if params.escaped else found.text)
    if params.offset and params.offset >= length:
        text = f"offset {params.offset} is past the end of message {short} ({length} characters)"
        raise Refusal("usage", text, "use the offset from the 'cut' line, or 0 to start again")
    text = page(call, row, body, new_nonce(), budget_for(call), params.offset, escaped=params.escaped)
    return ToolResult({"id": short, "text": text}, text)


async def reply(call: Call, params: args.ReplyArgs) -> ToolResult:
    result = await call.request("reply", re=params.id, body=params.text.encode())
    return report(call, result.messages)


async def ask(call: Call, params: args.AskArgs) -> ToolResult:
    """Send a question and wait for the answer. After `wait_s`, the caller continues with `fleet_poll`."""
    waited: Waited = await call.request(
        "ask", to=params.to, body=params.text.encode(), timeout_s=params.timeout_s, limit_s=0.0
    )
    if waited.done or all_failed(waited.messages):
        return await _wait_result(call, waited)
    return await wait_for(call, [waited.messages[0].msg_id], "answer", params.wait_s)


async def answer(call: Call, params: args.AnswerArgs) -> ToolResult:
    result = await call.request("answer", id=params.id, body=params.text.encode())
    return report(call, result.messages)


async def broadcast(call: Call, params: args.BroadcastArgs) -> ToolResult:
    result = await call.request(
        "broadcast",
        group=params.group,
        body=params.text.encode(),
        when=params.when,
        expires_s=params.expires_s or None,
        wants_reply=params.wants_reply,
    )
    return report(call, result.messages)
