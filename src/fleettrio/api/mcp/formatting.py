"""How results look to a model: few facts, and everything that a peer wrote cleaned and framed."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from fleettrio.api.mcp.context import Call, ToolResult
from fleettrio.api.views.hints import in_tools
from fleettrio.core.model.rows import InboxRow
from fleettrio.ids import Gid, MsgId, short_id
from fleettrio.runtime.tasks.framing import frame_facts
from fleettrio.schema import InboxMessage, MessageView
from fleettrio.transports.text.frame import frame
from fleettrio.transports.text.sanitise import one_line
from fleettrio.wire.envelope import Kind

__all__ = (
    "AGAIN",
    "NOT_DELIVERED",
    "failed",
    "given",
    "max_messages",
    "nothing_yet",
    "page",
    "report",
    "room_for",
    "sent_facts",
    "wakes",
)

AGAIN = "nothing yet, call again"
NOT_DELIVERED = "not_delivered"
"""What failed of the caller's own messages; it stands first in the text."""
ROOM = 60_000
"""Size of all messages in one result (see `_size`) for a client whose limit is not known."""
_ROOMS = {"claude": 24_000, "codex": 9_000, "opencode": 40_000}
"""Below each client's limit for tool output: 25,000 tokens; 10,000 bytes; 50 KiB or 2,000 lines."""
LEAST = 1_000
"""Reserved for each message of a result."""
_LINE_SIZE = 21
"""Keeps a result for opencode below 2,000 lines."""


def room_for(call: Call) -> int:
    return _ROOMS.get(call.interface.harness, ROOM)


def max_messages(call: Call, limit: int) -> int:
    """Lower `limit` to the number of frames that the client shows without truncation."""
    return min(limit, room_for(call) // LEAST) if call.interface.harness else limit


def _size(call: Call, value: object) -> int:
    """Count the bytes of `value` as JSON, which is how clients show structured results."""
    data = msgspec.json.encode(value)
    return max(len(data), data.count(b"\\n") * _LINE_SIZE) if call.interface.harness == "opencode" else len(data)


def page(
    call: Call, row: InboxRow, body: bytes | str, nonce: str, room: int, offset: int = 0, *, escaped: bool = False
) -> str:
    """Frame as much of a message as fits in `room`, starting at `offset`."""
    executor = call.house.executor
    facts = msgspec.structs.replace(frame_facts(row, executor, executor.clock.now(), nonce), interface=call.interface)
    return frame(facts, body, room, offset=offset, escaped=escaped, size=lambda text: _size(call, text)).framed


async def given(
    call: Call, messages: Sequence[InboxMessage], cursor: int, more: dict[str, Any] | None = None
) -> ToolResult:
    """Messages handed to the caller, which its next call confirms."""
    call.offered(cursor)
    listed = await _listed(call, messages, room_for(call) - _size(call, more))
    facts = {"messages": listed, **({"cursor": cursor} if cursor else {}), **(more or {})}
    asked = [message.short for message in messages if message.kind == Kind.ASK]
    if asked:
        facts["next"] = call.interface.qualify(f'Answer the question first: fleet_answer(id="{asked[0]}", text=...)')
    return ToolResult(facts, "\n\n".join([*_vain(facts), *(m["text"] for m in listed), *_lines(facts)]))


async def _listed(call: Call, messages: Sequence[InboxMessage], room: int) -> list[dict[str, Any]]:
    """Each with its frame, cut where all of them together are too much for one result."""
    executor = call.house.executor
    rows = await executor.store.known([(MsgId(message.msg_id), Gid(message.gid)) for message in messages])
    listed = []
    for number, (message, row) in enumerate(zip(messages, rows, strict=True), 1):
        assert row is not None, "what was handed out is in the store"
        facts: dict[str, Any] = {"id": message.short, "from": message.sender, "kind": message.kind.lower()}
        if message.re:
            facts["re"] = short_id(MsgId(message.re))
        if message.repeat:
            facts["repeat"] = True
        nonce = executor.nonces.draw(row.msg_id, row.gid)
        room -= _size(call, facts)
        text = page(call, row, message.body, nonce, max(LEAST, room - LEAST * (len(messages) - number)))
        room -= _size(call, text)
        listed.append({**facts, "text": text})
    return listed


def nothing_yet(more: dict[str, Any], how: str) -> ToolResult:
    """The end of a wait without a result."""
    facts = {**more, "next": how}
    return ToolResult(facts, "\n".join([*_vain(facts), *_lines(facts)]))


def wakes(call: Call) -> bool:
    """Return whether new messages start a turn for the caller, so that it need not poll."""
    entity = call.house.executor.gateway.roster.entities.get(Gid(call.caller.gid))
    return entity is not None and entity.takes == "push" and entity.wakes


def sent_facts(call: Call, views: Iterable[MessageView]) -> list[dict[str, Any]]:
    """Describe the current state of sent messages."""
    return [
        {
            "id": view.short,
            "to": view.recipient,
            "state": view.state,
            "says": call.interface.qualify(in_tools(one_line(view.sentence, 400))),
        }
        for view in views
    ]


def report(call: Call, views: Sequence[MessageView]) -> ToolResult:
    """Report a send; the result is an error if every message failed."""
    facts: dict[str, Any] = {"sent": sent_facts(call, views)}
    for view, fact in zip(views, facts["sent"], strict=True):
        if view.exit_code:
            continue
        if view.kind in (Kind.REPLY, Kind.ANSWER):  # delivery details would invite a retry
            fact["says"] = f"{view.kind.capitalize()} sent."
        elif view.kind == Kind.SEND and view.state in ("waiting", "held"):
            fact["says"] = f"Sent; {fact['says']}"
    return ToolResult(facts, "\n".join(_lines(facts)), is_error=failed(views))


def failed(views: Sequence[MessageView]) -> bool:
    """Nothing of it went anywhere."""
    return bool(views) and all(view.exit_code for view in views)


def _vain(facts: dict[str, Any]) -> list[str]:
    return [f"not delivered: {line}" for line in facts.get(NOT_DELIVERED, ())]


def _lines(facts: dict[str, Any]) -> list[str]:
    sent = [f"{fact['id']} to {fact['to']}: {fact['says']}" for fact in facts.get("sent", ())]
    return [*sent, *([facts["next"]] if "next" in facts else [])]
