"""The parts of `fleet_read` that return earlier messages for reference, in frames that ask for no action."""

from collections.abc import Sequence

from fleettrio.daemon.mcp import arguments as args
from fleettrio.daemon.mcp.context import Call, ToolResult
from fleettrio.daemon.mcp.formatting import budget_for, max_messages, size_of
from fleettrio.daemon.views.times import dated
from fleettrio.schema import HistoryResult
from fleettrio.schema.files import FileView
from fleettrio.transports.nonces import new_nonce
from fleettrio.transports.text.frame import quote
from fleettrio.wire.file_names import label

_LIMIT = 20
_ENTRY_SIZE = 250
"""Reserved for the other keys of each message in a result."""


async def search(call: Call, params: args.ReadArgs) -> ToolResult:
    """List the newest matching messages, oldest first. Short ones leave their share of the page to long ones."""
    filters = {"agent": params.agent, "search": params.search, "trace": params.trace, "before": params.before}
    found: HistoryResult = await call.request("history", limit=max_messages(call, _LIMIT), **filters)
    budget, texts = budget_for(call) - _ENTRY_SIZE * (len(found.messages) + 1), {}
    for done, message in enumerate(sorted(found.messages, key=lambda message: len(message.text))):
        share = budget // (len(found.messages) - done)
        texts[message.msg_id] = record(call, message.short, message.sender, message.to, message.text, (), share)
        if message.files:  # twenty lists of names would not fit on a page
            note = f'attached files: {len(message.files)}; for their names: fleet_read(id="{message.short}")'
            texts[message.msg_id] += f"\n{call.interface.qualify(note)}"
        budget -= size_of(call, texts[message.msg_id])
    now = call.context.executor.clock.now().wall
    listed = [
        {"id": each.short, "from": each.sender, "to": each.to, "at": dated(each.ts, now), "text": texts[each.msg_id]}
        for each in found.messages
    ]
    lines = [f"{entry['at']}\n{entry['text']}" for entry in listed] or ["No messages match."]
    older = {"next": f"For older messages, repeat the call with before={found.before}"} if found.more else {}
    return ToolResult({"messages": listed, **older}, "\n\n".join([*lines, *older.values()]))


def record(
    call: Call,
    short: str,
    sender: str,
    recipient: str,
    text: str,
    files: Sequence[FileView],
    budget: int,
    offset: int = 0,
) -> str:
    """Frame as much of `text` as fits in `budget`, starting at character `offset`, and say how to read the rest."""
    nonce, end = new_nonce(), min(len(text), offset + budget)
    listed = [(label(file.name, file.original), file.size) for file in files]
    while True:
        framed = quote(short, sender, recipient, text[offset:end].encode(), nonce, listed, call.interface)
        if end < len(text):
            framed += call.interface.qualify(f'\ncut; for the rest: fleet_read(id="{short}", offset={end})')
        if (size := size_of(call, framed)) <= budget or end <= offset + 1:
            return framed
        end = offset + max(1, (end - offset) * budget // (size + 1))
