"""Describe the attachments of a message."""

from fleettrio._util.sizes import format_progress, format_size
from fleettrio.core.files.receiving import WAITING_FOR_FILES
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.rows import InboxRow, InboxState, SentRow
from fleettrio.ids import Gid, WallMs, short_id
from fleettrio.schema import Check
from fleettrio.schema.files import FileView
from fleettrio.wire.file_names import named_files
from fleettrio.wire.files import total_size


def file_views(field: bytes) -> list[FileView]:
    """Return the views of a row's `files`."""
    return [FileView(name, size, digest.hex(), original) for name, original, (digest, size) in named_files(field)]


def progress_text(row: InboxRow | SentRow, gateway: Gateway) -> str:
    """Describe the transfer of an open message's files. Return an empty string if nothing is left to transfer."""
    done, total = gateway.files.progress(row) if row.files else (0, 0)
    return f"waiting for files: {format_progress(done, total)}" if done < total else ""


def hold_text(row: InboxRow, gateway: Gateway) -> str:
    """Return why a received message is queued if the cause is its files, and otherwise an empty string."""
    why = gateway.files.receiver.hold_reason(row) if row.files and row.state is InboxState.WAITING else ""
    return (why == WAITING_FOR_FILES and progress_text(row, gateway)) or why


def hold_notes(gateway: Gateway, gid: Gid, sender: Gid | None) -> list[str]:
    """Describe the first message from each sender, or from `sender`, that `gid` cannot fetch for lack of its files."""
    notes: dict[Gid, str] = {}
    for row in gateway.ledger.queue(gid).in_order(sender):
        if row.files and row.sender not in notes and (why := hold_text(row, gateway)):
            subject = f"{short_id(row.msg_id)} from {gateway.leads.correspondent(row)}"
            notes[row.sender] = f"{subject} is still queued ({why}); that sender's later messages wait behind it"
    return [*notes.values()]


def stalled_transfers(gateway: Gateway, now: WallMs) -> list[Check]:
    """Report each offline host whose messages wait for their files. A bridged host has no known presence."""
    by_host: dict[str, list[InboxRow]] = {}
    for row in gateway.ledger.waiting():
        is_waiting = row.files and gateway.files.receiver.hold_reason(row) == WAITING_FOR_FILES
        if is_waiting and row.from_host not in gateway.roster.bridged and gateway.roster.is_offline(row.from_host, now):
            by_host.setdefault(row.from_host, []).append(row)
    checks = []
    for host, rows in by_host.items():
        short, more = short_id(rows[0].msg_id), f" (and {len(rows) - 1} more)" if len(rows) > 1 else ""
        detail = f"{short}{more} waits for files from {host}, which is offline; its sender's later messages wait too"
        fix = f"bring {host} online (there: fleettrio up) to resume the transfer; otherwise the wait ends at expiry"
        checks.append(Check(f"files {host}", False, detail, fix, "files-pending"))
    return checks


def transfer_warning(row: SentRow, gateway: Gateway) -> str:
    """Return a warning if the files of an open message still depend on this host being online."""
    is_remote = row.to_host != gateway.settings.me.host
    if not row.files or row.files_sent or not is_remote:
        return ""
    size = format_size(total_size(row.files))
    if row.to_host in gateway.roster.bridged and not gateway.links.bridge.status.is_live:
        return (
            f"{row.to_host} fetches the files ({size}) in parts: each export and import in both directions moves 16 MiB"
        )
    return f"the files ({size}) are still on this host; keep it online until {row.to_host} has fetched them"
