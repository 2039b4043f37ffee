"""Format messages for display: delivery details, message tables and journal entries."""

from __future__ import annotations

import sys
import time

from fleettrio.cli.common.body import describe_files, format_progress, quote_body
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import advise, echo, for_reader, format_time, note, print_json, print_table
from fleettrio.client.errors import CallFailed
from fleettrio.states import ANNOUNCEMENT, event_word, state_label, state_word, via_label

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from fleettrio.client.link import Link
    from fleettrio.schema import JournalLine, MessageView, Shown
    from fleettrio.schema.erasures import HostErasure


def show_message(connect: Callable[..., Link], message_id: str, *, as_json: bool = False) -> int:
    """Print a message's details, its recipients' progress and, if it is a permission request, its text."""
    with connect() as client:
        shown: Shown = client.call("show", {"id": message_id})
        texts = [] if as_json else [*_progress(client, shown.messages), *format_requests(client, shown.messages)]
    code = print_details(shown, as_json=as_json)
    for text in texts:
        print(f"\n{text}")
    return code


def _progress(client: Link, messages: Sequence[MessageView]) -> list[str]:
    """Format each recipient's progress. Its own record, which comes last, has all of it."""
    views = {view.gid: view for view in messages if view.progress}.values()
    return [format_progress(view, view.progress, is_person=client.welcome.is_person) for view in views]


def format_requests(client: Link, messages: Sequence[MessageView]) -> list[str]:
    """Format the received permission requests in full, because a reply to a preview would approve unread text."""
    requests = []
    for message in messages:
        if message.direction == "in" and message.preview.startswith(ANNOUNCEMENT):
            try:
                body = quote_body(client.call("body", {"id": message.msg_id}).body, message.short)
            except CallFailed:
                continue  # the body is no longer kept
            sender = one_line(message.sender, 140)
            requests.append(f"{sender} asks:\n{body}\n  fleettrio reply {message.short} 'TEXT'")
    return requests


def print_details(shown: Shown, *, as_json: bool) -> int:
    """Print a message's status for each recipient, followed by its journal."""
    if as_json:
        print_json(shown)
        return 0
    members = [m for m in shown.messages if m.to and m.direction == "out" and not m.is_head]
    member_keys = {_key(member) for member in members}
    for message in shown.messages:
        if _key(message) in member_keys:
            continue  # printed in the table of broadcast recipients below
        sides = [other for other in shown.messages if _key(other) == _key(message)]
        _print_view(message, _side(message) if len(sides) > 1 else "", sides[0], _latest(sides))
    if members:
        print()
        print_table(
            ("RECIPIENT", "STATE", "SINCE", "DETAIL"),
            [
                (
                    m.recipient,
                    state_word(m.state, m.reason),
                    format_time(m.at),
                    for_reader(m.sentence) + (" (reported later)" if m.late else ""),
                )
                for m in members
            ],
            keep_whole=("RECIPIENT", "SINCE"),
        )
    if len(shown.attempts) > 1 or any(attempt.reason for attempt in shown.attempts):
        print()
        print_table(
            ("ATTEMPT", "MEMBER", "AT", "REASON", "DETAIL"),
            [
                (str(number), attempt.member, format_time(attempt.at), attempt.reason, attempt.text)
                for number, attempt in enumerate(shown.attempts, 1)
            ],
            keep_whole=("MEMBER", "AT", "REASON"),
        )
    if shown.journal:
        print()
        print_journal(shown.journal)
    return 0


def erasure_lines(hosts: Sequence[HostErasure]) -> list[str]:
    """Say for each host whether it has erased a message, or why not."""
    return [
        f"erased on {each.host}"
        if each.state == "erased"
        else f"NOT erased on {each.host} ({each.state}): {each.detail}"
        for each in hosts
    ]


def _key(message: MessageView) -> tuple[str, str]:
    """Identify a message to one recipient. The sent and received records of a local message share this key."""
    return message.msg_id, message.gid


def _latest(records: Sequence[MessageView]) -> MessageView:
    """Select the record with a message's state: the recipient's, unless the sender's says more.

    Only the sender's has the outcome of the agent's turn, and another host's record does not mention a pause.
    """
    by_word = {state_word(record.state, record.reason): record for record in records}
    if outcome := by_word.get("answered") or by_word.get("ended"):
        return outcome
    if by_word.keys() == {"queued", "held"}:
        return by_word["held"]
    return min(records, key=lambda record: record.direction != "in")


def _side(message: MessageView) -> str:
    return "at the sender" if message.direction == "out" else "at the recipient"


def _print_view(message: MessageView, side: str, first: MessageView, latest: MessageView) -> None:
    """Print one record of a message. For a second record, print only the fields that differ from `first`."""
    prefix = f"{side}: " if side else ""
    advise(f"{message.short}  {prefix}{one_line(message.sentence, 500)}", indent="          ")
    printed = () if message is first else _fields(first, latest)
    for name, value in _fields(message, latest):
        if value and (name, value) not in printed:
            echo(f"  {name:<9} {value}", indent=" " * 12)


def _fields(message: MessageView, latest: MessageView) -> list[tuple[str, str]]:
    route = f"{message.sender} → {message.recipient}"
    times = [
        ("sent", f"{format_time(message.ts)}, expires {format_time(message.expires_at)}"),
        ("since", format_time(message.at) + (f", via {one_line(via_label(message.via), 40)}" if message.via else "")),
    ]
    if not message.expires_at:  # scheduled: the expiry is set when the message is sent
        times = [("created", format_time(message.ts)), ("due", format_time(message.at))]
    return [
        (message.kind.lower(), one_line(route, 68)),
        ("state", one_line(state_label(latest.state, latest.reason), 68)),
        ("detail", one_line(message.detail, 300)),
        ("stale", one_line(message.stale, 400)),
        ("privacy", "encrypted end to end" if message.encrypted else one_line(message.encryption_warning, 600)),
        *times,
        ("reply to", message.re or ""),
        ("reply", message.answered_by or ""),
        ("id", message.msg_id),
        ("trace", message.trace_id),
        ("body", _format_body(message)),
        *(("erasure", line) for line in erasure_lines(message.erased)),
        ("files", describe_files(message.files) if message.files else ""),
        ("to save", f"fleettrio files {message.short}" if _can_save(message) and not message.erased else ""),
    ]


def _can_save(message: MessageView) -> bool:
    """Return whether to suggest `files`.

    A scheduled message, which has no expiry yet, is unknown to it. An undelivered one may lack its files.
    """
    is_undelivered = message.direction == "in" and message.state in ("recalled", "superseded", "expired", "failed")
    return bool(message.files and message.expires_at) and not is_undelivered


def _format_body(message: MessageView) -> str:
    """Format the body's size and preview. A sender's record may have no size, as for a control request."""
    preview = one_line(message.preview, 60)
    if message.direction == "out" and not message.size:
        return preview
    return f"{message.size} bytes" + (f": {preview}" if preview else "")


def print_journal(journal: Sequence[JournalLine], *, has_heading: bool = True) -> None:
    """Print one row per journal entry. Pass `has_heading=False` to continue an earlier table."""
    print_table(
        ("TIME", "HOST", "EVENT", "MESSAGE", "AGENT", "PEER", "DETAIL"),
        (
            (
                _format_timestamp(line.at),
                line.host,
                event_word(line.what, line.reason),
                line.msg_id[-8:],
                line.who.partition("@")[0],
                line.peer,
                ": ".join(filter(None, (state_word(line.reason) if line.what == "told" else line.reason, line.detail))),
            )
            for line in journal
        ),
        keep_whole=("TIME", "MESSAGE"),
        has_heading=has_heading,
    )


def _format_timestamp(wall_ms: int) -> str:
    return time.strftime("%H:%M:%S", time.localtime(wall_ms / 1000)) + f".{wall_ms % 1000:03d}"


def print_messages(records: Sequence[MessageView], *, owner: str = "") -> None:
    """Print one row per message and recipient. Omit FROM or TO if it would only repeat the inbox's `owner`."""
    by_key: dict[tuple[str, str], list[MessageView]] = {}
    for record in records:
        by_key.setdefault(_key(record), []).append(record)
    messages = [_latest(sides) for sides in by_key.values()]
    previews = {record.msg_id: record.preview for record in records if record.preview}
    addresses = {"FROM": [message.sender for message in messages], "TO": [message.recipient for message in messages]}
    shown = {name: cells for name, cells in addresses.items() if not owner or set(cells) != {owner}}
    print_table(
        ("ID", "TIME", *shown, "STATE", "SUMMARY"),
        (
            (
                message.short,
                format_time(message.ts),
                *(cells[index] for cells in shown.values()),
                state_label(message.state, "" if _lacks_files(message) else message.reason),
                _summary(message, previews.get(message.msg_id, message.kind.lower())),
            )
            for index, message in enumerate(messages)
        ),
        keep_whole=("ID", "TIME"),
        truncate_last=True,
    )
    if with_files := {message.short for message in messages if _can_save(message)}:
        sys.stdout.flush()
        note(f"to save attachments: fleettrio files {with_files.pop() if len(with_files) == 1 else 'ID'}")


def _lacks_files(message: MessageView) -> bool:
    return bool(message.files) and (message.direction, message.reason) == ("in", "not-ready")


def _summary(message: MessageView, preview: str) -> str:
    if _lacks_files(message):
        return f"({message.detail}) {preview}"
    if count := len(message.files):
        return f"({count} file{'s' if count > 1 else ''}) {preview}"
    return message.sentence if message.is_head else preview
