"""Format compact tool results. All text written by other agents is sanitised and framed."""

import itertools
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from fleettrio.core.inbound.push import SCREEN
from fleettrio.core.model.rows import InboxRow
from fleettrio.core.outbound.pool import NO_MEMBER
from fleettrio.daemon.agents.framing import frame_metadata
from fleettrio.daemon.mcp.context import Call, ToolResult
from fleettrio.daemon.views.holds import NEEDS_OPERATOR
from fleettrio.errors import for_agent, is_failure
from fleettrio.ids import Gid, MsgId, short_id
from fleettrio.integrations.harnesses import find_integration
from fleettrio.schema import InboxMessage, MessageView
from fleettrio.transports.base import Text
from fleettrio.transports.nonces import new_nonce
from fleettrio.transports.text.frame import frame, joined, together
from fleettrio.transports.text.progress import frame_progress
from fleettrio.transports.text.sanitise import one_line
from fleettrio.wire.envelope import Kind

POLL_AGAIN = "For the rest, call again."
HELD = "Held until an operator acts: {ids}. Do not resend or poll for it; tell the user why, as given in its status."
NO_MEMBERS = "No agent is in {pools}: add one with fleet_spawn, or abandon its tasks with fleet_cancel."
NOT_DELIVERED = "not_delivered"
"""Result key for the caller's failed messages, which come first in the text."""
NOT_ANSWERED = "not_answered"
"""Likewise for its delivered requests that have ended without an answer."""
DEFAULT_BUDGET = 60_000
"""Size of all messages in one result (see `size_of`) for a client whose limit is not known."""
_FIRST_PAGE = 16_000
"""How much of one message such a client gets before it asks for more."""
MIN_MESSAGE_BUDGET = 1_000
"""Reserved for each message of a result."""
_PROGRESS_SHARE = 4
"""The progress of all tasks gets one part in this many of a result."""
_MIN_PROGRESS = 50
"""A shorter piece is not worth its frame."""


def budget_for(call: Call) -> int:
    integration = find_integration(call.interface.harness)
    return integration.result_budget if integration else DEFAULT_BUDGET


def max_messages(call: Call, limit: int) -> int:
    """Lower `limit` to the number of frames that the client shows without truncation."""
    return min(limit, budget_for(call) // MIN_MESSAGE_BUDGET) if call.interface.harness else limit


def size_of(call: Call, value: object) -> int:
    """Count the bytes of `value` as JSON, which is how clients show structured results."""
    data, integration = msgspec.json.encode(value), find_integration(call.interface.harness)
    return max(len(data), data.count(b"\\n") * integration.line_size) if integration else len(data)


def fitting(call: Call, entries: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the first entries of a list that fit in one result, and at least one."""
    room = budget_for(call) - MIN_MESSAGE_BUDGET
    for count, entry in enumerate(entries):
        if (room := room - size_of(call, entry)) < 0:
            return entries[: count or 1]
    return entries


def page(
    call: Call, row: InboxRow, body: bytes | str, nonce: str, budget: int, offset: int = 0, *, escaped: bool = False
) -> Text:
    """Frame as much of a message as fits in `budget`, starting at `offset`."""
    executor = call.context.executor
    header = msgspec.structs.replace(
        frame_metadata(row, executor, executor.clock.now(), nonce), interface=call.interface
    )
    return frame(header, body, budget, offset=offset, escaped=escaped, size=lambda text: size_of(call, text))


async def messages_result(
    call: Call, messages: Sequence[InboxMessage], cursor: int, extra: dict[str, Any] | None = None
) -> ToolResult:
    """Build a result that delivers messages. The caller's next call acknowledges them."""
    call.offered(cursor)
    listed = [_entry(message) for message in messages]
    texts = await _frame_all(call, messages, budget_for(call) - size_of(call, [extra, listed]))
    # A client that is not known may be a script, which expects a whole frame in each entry.
    groups = together(texts) if call.interface.harness else [[text.framed for text in texts]]
    for entry, text in zip(listed, itertools.chain(*groups), strict=True):
        entry["text"] = text
    data = {"messages": listed, **({"cursor": cursor} if cursor else {}), **(extra or {})}
    questions = [message.short for message in messages if message.kind == Kind.ASK]
    if questions:
        data["next"] = call.interface.qualify(f'Answer the question first: fleet_answer(id="{questions[0]}", text=...)')
    return ToolResult(data, "\n\n".join([*_failure_lines(data), joined(texts), *_lines(data)]))


def _entry(message: InboxMessage) -> dict[str, Any]:
    data: dict[str, Any] = {"id": message.short, "from": message.sender, "kind": message.kind.lower()}
    if message.re:
        data["re"] = short_id(MsgId(message.re))
    if message.repeat:
        data["repeat"] = True
    return data


async def _frame_all(call: Call, messages: Sequence[InboxMessage], budget: int) -> list[Text]:
    """Frame each message, truncating bodies so that all of them fit in `budget`."""
    executor = call.context.executor
    rows = await executor.store.lookup_inbox([(MsgId(message.msg_id), Gid(message.gid)) for message in messages])
    texts = []
    for number, (message, row) in enumerate(zip(messages, rows, strict=True), 1):
        assert row is not None, "an offered message must be in the store"
        room = max(MIN_MESSAGE_BUDGET, budget - MIN_MESSAGE_BUDGET * (len(messages) - number))
        nonce = executor.nonces.issue(row.msg_id, row.gid)
        text = page(call, row, message.body, nonce, room if call.interface.harness else min(room, _FIRST_PAGE))
        budget -= size_of(call, text.framed)
        texts.append(text)
    return texts


def timeout_result(extra: dict[str, Any], next_step: str) -> ToolResult:
    """Build the result of a wait that timed out."""
    data = {**extra, "next": next_step}
    return ToolResult(data, "\n".join([*_failure_lines(data), *_lines(data)]))


def wakes(call: Call) -> bool:
    """Return whether new messages start a turn for the caller, so that it need not poll."""
    entity = call.context.executor.gateway.roster.entities.get(Gid(call.caller.gid))
    return entity is not None and entity.takes == "push" and entity.wakes


def needs_operator(view: MessageView) -> bool:
    """Return whether a message or its reply is held until an operator acts. Only then is a model told `held`."""
    return view.state == "held" and view.reason in (*NEEDS_OPERATOR, SCREEN)


def has_empty_pool(call: Call, view: MessageView) -> bool:
    """Return whether a task is queued for a pool without members, so that waiting alone does not help."""
    members = call.context.executor.gateway.pools.members
    return view.wait_reason == NO_MEMBER and not members.of(view.pool.split(","), Gid(view.sender_gid))


def sent_entries(call: Call, views: Sequence[MessageView]) -> list[dict[str, Any]]:
    """Describe the current state of sent messages. A reply contains its task's progress, so that is left out."""
    unanswered = [view for view in views if view.progress and not view.answered_by]
    room = budget_for(call) // (_PROGRESS_SHARE * len(unanswered)) if unanswered else 0
    entries: list[dict[str, Any]] = [
        {
            "id": view.short,
            "to": view.recipient,
            "state": "queued" if view.state == "held" and not needs_operator(view) else view.state,
            "says": call.interface.qualify(one_line(for_agent(view.sentence), 400)),
            **({"reply": short_id(MsgId(view.answered_by))} if view.answered_by else {}),
            **({"encrypted": False} if view.encrypted is False else {}),
            **{name: value for name in ("wait_reason", "waits_for") if (value := getattr(view, name))},
            **({"progress": _progress(call, view, room)} if view.progress and not view.answered_by else {}),
        }
        for view in views
    ]
    explained: dict[tuple[str, str, str], str] = {}
    for view, entry in zip(views, entries, strict=True):
        if needs_operator(view) or (view.pool and view.state == "queued" and not view.wait_reason):
            first = explained.setdefault((view.recipient, view.state, view.reason), view.short)
            entry["says"] = entry["says"] if first == view.short else f"{view.state} like {first}"
    return entries


def _progress(call: Call, view: MessageView, room: int) -> str:
    """Frame a task's progress, or as much of its end as fits in `room`."""
    text, length = view.progress, len(view.progress)
    while size_of(call, framed := frame_progress(view.short, view.recipient, text, new_nonce())) > room:
        if (length := length * 3 // 4) < _MIN_PROGRESS:
            return call.interface.qualify(f'to read its progress: fleet_poll(re=["{view.short}"], wait_s=0)')
        text = f"[…]\n{view.progress[-length:]}"
    return framed


def report(call: Call, views: Sequence[MessageView]) -> ToolResult:
    """Report a send; the result is an error if every message failed. An unknown outcome is not a failure."""
    data: dict[str, Any] = {"sent": sent_entries(call, views)}
    for view, entry in zip(views, data["sent"], strict=True):
        if view.exit_code:
            continue
        if view.state == "queued":
            entry["says"] = f"Do not resend; {entry['says']}"
        elif view.kind in (Kind.REPLY, Kind.ANSWER):  # delivery details would invite a retry
            entry["says"] = f"{view.kind.capitalize()} sent."
        elif view.kind == Kind.SEND and view.state in ("waiting", "held"):
            entry["says"] = f"Sent; {entry['says']}"
    return ToolResult(data, "\n".join(_lines(data)), is_error=all_failed(views))


def with_warnings(result: ToolResult, warnings: Iterable[str]) -> ToolResult:
    """Add the warnings of a send to the result of its tool call, skipping empty ones and those that it has."""
    lines = dict.fromkeys(one_line(warning, 400) for warning in warnings if warning)
    if not lines:
        return result
    known = result.data.get("warnings", [])
    new = [line for line in lines if line not in known]
    text = "\n".join([*(f"warning: {warning}" for warning in new), result.text])
    return ToolResult({**result.data, "warnings": new + known}, text, result.is_error)


def all_failed(views: Sequence[MessageView]) -> bool:
    """Return whether there is at least one message and all of them failed."""
    return bool(views) and all(is_failure(view.exit_code) for view in views)


def _failure_lines(data: dict[str, Any]) -> list[str]:
    return [f"{key.replace('_', ' ')}: {line}" for key in (NOT_DELIVERED, NOT_ANSWERED) for line in data.get(key, ())]


def _lines(data: dict[str, Any]) -> list[str]:
    """Format `sent` and `next`. Messages with the same status share a line."""
    alike: dict[tuple[str, str, str], list[str]] = {}
    for entry in data.get("sent", ()):
        alike.setdefault((entry["to"], entry["says"], entry.get("progress", "")), []).append(entry["id"])
    lines = []
    for (to, says, progress), ids in alike.items():
        lines += [f"{', '.join(ids)} to {to}: {says}", progress]
    return [line for line in (*lines, data.get("next")) if line]
