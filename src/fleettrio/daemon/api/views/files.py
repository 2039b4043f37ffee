"""Describe the attachments of a message."""

from __future__ import annotations

from fleettrio._util.sizes import format_progress, format_size
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.schema.files import FileView
from fleettrio.wire.files import decode_files, total_size

__all__ = ("file_views", "progress_text", "transfer_warning")


def file_views(field: bytes) -> list[FileView]:
    """Return the views of a row's `files`."""
    return [FileView(name, content.size, content.digest.hex()) for name, content in decode_files(field)]


def progress_text(row: InboxRow | SentRow, gateway: Gateway) -> str:
    """Describe the transfer of an open message's files. Return an empty string if nothing is left to transfer."""
    done, total = gateway.files.progress(row) if row.files else (0, 0)
    return f"waiting for files: {format_progress(done, total)}" if done < total else ""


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
