"""The tools that move messages."""

from __future__ import annotations

import json
from typing import Any

from fleettrio.api.mcp import arguments as args
from fleettrio.api.mcp.context import Call, Refusal, ToolResult
from fleettrio.api.mcp.formatting import (
    AGAIN,
    NOT_DELIVERED,
    failed,
    given,
    max_messages,
    nothing_yet,
    page,
    report,
    room_for,
    sent_facts,
    wakes,
)
from fleettrio.api.views.hints import in_tools
from fleettrio.api.views.lookup import Lookup
from fleettrio.ids import Gid, short_id
from fleettrio.schema import Body, Pulled, Waited
from fleettrio.transports.nonces import fresh
from fleettrio.transports.text.sanitise import escape
from fleettrio.wire.envelope import Kind

__all__ = ("answer", "ask", "broadcast", "names", "poll", "read", "reply", "send", "take", "wait_for")


async def send(call: Call, said: args.SendArgs) -> ToolResult:
    body, expires_s = said.text.encode(), said.expires_s or None
    if said.coord:
        result = await call.ask("coord", coord_id=said.coord, body=body, expires_s=expires_s)
    else:
        result = await call.ask(
            "send",
            to=names(said.to),
            body=body,
            when=said.when,
            expires_s=expires_s,
            wants_reply=None if said.wants_reply else False,
            claim=said.claim,
            cwd=call.cwd,
            paths=said.paths,
            supersedes=said.supersedes,
            remind_s=said.remind_s,
        )
    if said.wait == "no" or not said.wait_s or failed(result.messages):
        return report(call, result.messages)
    return await wait_for(call, sorted({view.msg_id for view in result.messages}), said.wait, said.wait_s)


def names(to: str | list[str]) -> list[str]:
    """Several as a list, as `a, b`, or as a list in a text, which is how some clients give one."""
    if isinstance(to, list):
        return to
    return [name for part in to.strip("[] ").split(",") if (name := part.strip("\"' "))]


async def wait_for(call: Call, ids: list[str], until: str, wait_s: float) -> ToolResult:
    """Stay for the answers to, or the receipts of, messages of the caller."""
    waited = Waited(False, [], [], 0)

    async def look(limit_s: float) -> bool:
        nonlocal waited
        waited = await call.ask("wait", ids=ids, until=until, limit_s=limit_s)
        return waited.done or bool(waited.questions)

    await call.checkpoint({"re": ids, "wait_s": wait_s}, until)
    await call.patiently(wait_s, look)
    return await waited_said(call, waited, until)


async def waited_said(call: Call, waited: Waited, until: str = "answer") -> ToolResult:
    """What a wait brought: answers, or questions that go before, or nothing yet."""
    sent: dict[str, Any] = {"sent": sent_facts(call, waited.messages)}
    is_open = [view.short for view in waited.messages if not (view.answered_by or view.exit_code or view.is_head)]
    ids = sorted(set(is_open))
    if until != "answer":
        how = f"To check later, call fleet_trace with id {', '.join(ids)}."
    elif wakes(call) and not any(view.kind == Kind.ASK for view in waited.messages):
        how = f"You can end your turn; replies will wake you. Or keep waiting: fleet_poll(re={json.dumps(ids)})"
    else:
        how = f"To keep waiting: fleet_poll(re={json.dumps(ids)})"
    how = call.interface.qualify(how)
    if waited.answers or waited.questions:
        more = {**sent, "next": f"More replies are pending. {how}"} if is_open else sent
        return await given(call, [*waited.answers, *waited.questions], waited.cursor, more)
    return report(call, waited.messages) if waited.done else nothing_yet(sent, f"Sent. Do not resend. {how}")


async def poll(call: Call, said: args.PollArgs) -> ToolResult:
    if said.re:
        return await wait_for(call, said.re, call.until, said.wait_s)
    return await take(call, sender=said.sender, limit=said.limit, wait_s=said.wait_s)


async def take(call: Call, *, sender: str, limit: int, wait_s: float) -> ToolResult:
    """What waits for the caller, else what comes within `wait_s`."""
    pulled, failed_before = Pulled([], 0), list[str]()

    async def look(limit_s: float) -> bool:
        nonlocal pulled
        pulled = await call.ask("pull", sender=sender, limit=max_messages(call, limit), wait_s=limit_s)
        failed_before.extend(call.interface.qualify(in_tools(line)) for line in pulled.failed)
        return bool(pulled.messages or failed_before)

    if wait_s:
        await call.checkpoint({"from": sender, "limit": limit, "wait_s": wait_s}, "answer")
    await call.patiently(wait_s, look)
    more = {NOT_DELIVERED: failed_before} if failed_before else {}
    if not pulled.messages:
        how = "No messages. You can end your turn; new messages will wake you." if wakes(call) else AGAIN
        return nothing_yet({"messages": [], **more}, how)
    return await given(call, pulled.messages, pulled.cursor, more)


async def read(call: Call, said: args.ReadArgs) -> ToolResult:
    """Return one page of a received message. This is a look-up, so its nonce confirms no delivery."""
    found: Body = await call.ask("body", id=said.id)
    row = await Lookup(call.house.executor).to_read(found.msg_id, Gid(call.caller.gid))
    body = row.about.encode() or found.body
    short, length = short_id(row.msg_id), len(escape(body) if said.escaped else found.text)
    if said.offset and said.offset >= length:
        text = f"offset {said.offset} is past the end of message {short} ({length} characters)"
        raise Refusal("usage", text, "use the offset from the 'cut' line, or 0 to start again")
    text = page(call, row, body, fresh(), room_for(call), said.offset, escaped=said.escaped)
    return ToolResult({"id": short, "text": text}, text)


async def reply(call: Call, said: args.ReplyArgs) -> ToolResult:
    result = await call.ask("reply", re=said.id, body=said.text.encode())
    return report(call, result.messages)


async def ask(call: Call, said: args.AskArgs) -> ToolResult:
    """The question goes out and is waited for; the rest of the waiting is fleet_poll's."""
    waited: Waited = await call.ask("ask", to=said.to, body=said.text.encode(), timeout_s=said.timeout_s, limit_s=0.0)
    if waited.done or failed(waited.messages):
        return await waited_said(call, waited)
    return await wait_for(call, [waited.messages[0].msg_id], "answer", said.wait_s)


async def answer(call: Call, said: args.AnswerArgs) -> ToolResult:
    result = await call.ask("answer", id=said.id, body=said.text.encode())
    return report(call, result.messages)


async def broadcast(call: Call, said: args.BroadcastArgs) -> ToolResult:
    result = await call.ask(
        "broadcast",
        group=said.group,
        body=said.text.encode(),
        when=said.when,
        expires_s=said.expires_s or None,
        wants_reply=said.wants_reply,
    )
    return report(call, result.messages)
