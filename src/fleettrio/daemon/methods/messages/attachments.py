"""Check the attachments of a send, and wait for them to leave this host."""

from collections.abc import Iterable
from functools import partial

import trio

from fleettrio._util.sizes import format_size
from fleettrio.core.model.drift import WorktreeSnapshot
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.views.files import transfer_warning
from fleettrio.errors import USAGE
from fleettrio.schema.files import Attachment
from fleettrio.wire.causal import MAX_CAUSAL
from fleettrio.wire.file_names import listed_names
from fleettrio.wire.files import AttachedFile, encode_files, total_size

PUSH_WAIT_S = 10.0
"""Together with the wait for a message's confirm, this stays below the clients' timeouts."""
_NO_TEXT = b"See the attached files."


def body_for(body: bytes) -> bytes:
    """Return the body of a message with files, which needs no text."""
    return body if body.strip() else _NO_TEXT


def check_size(size: int, limit: int) -> None:
    """Raise `CallError` if the files of one message are too large."""
    if size > limit:
        text = f"the files have {format_size(size)}, but the limit for one message is {format_size(limit)}"
        hint = "compress or split them, or raise `[files] message_bytes` on both hosts"
        raise CallError(USAGE, "files-oversize", text, hint)


class Attachments:
    """The steps that a send with files adds."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway

    async def field(self, attachments: list[Attachment], snapshot: WorktreeSnapshot | None = None) -> bytes:
        """Return the `files` field of the header. Raises `CallError`."""
        files = self._executor.files
        contents = [content for each in attachments if (content := files.handles.content_of(each.handle))]
        if len(contents) < len(attachments):
            raise CallError(USAGE, "no-such-upload", "an attachment's handle is invalid", "use one from `upload`")
        field = encode_files(
            [*map(AttachedFile, listed_names(each.name for each in attachments), contents, strict=True)]
        )
        check_size(total_size(field), files.blobs.limits.message_bytes)
        if snapshot and len(field) + len(snapshot.causal(snapshot.head).to_bytes()) > MAX_CAUSAL:
            text = "the names of the attachments and the paths that the message refers to do not fit in its header"
            hint = "attach fewer files, or send it with --no-causal"
            raise CallError(USAGE, "files-oversize", text, hint, "attach fewer files, or name fewer paths")
        if not await files.call(partial(files.blobs.use_uploads, contents, self._executor.clock.now().wall)):
            raise CallError(USAGE, "no-such-upload", "an uploaded file has been deleted", "attach it again")
        return field

    async def pushed(self, msg_ids: Iterable[str]) -> list[str]:
        """Wait for the files of these messages to leave this host or be ready on it, and return `warnings`."""
        wanted, files = set(msg_ids), self._gateway.files
        with trio.move_on_after(PUSH_WAIT_S):
            await self._executor.wait_until(
                lambda: not (files.sender.is_pushing(wanted) or files.receiver.is_checking(wanted))
            )
        return self.warnings(wanted)

    def warnings(self, msg_ids: Iterable[str]) -> list[str]:
        """Return warnings about the files of these messages that have not left this host."""
        wanted = set(msg_ids)
        rows = (row for row in self._gateway.outbox.rows.values() if row.msg_id in wanted)
        return [*filter(None, dict.fromkeys(transfer_warning(row, self._gateway) for row in rows))]
