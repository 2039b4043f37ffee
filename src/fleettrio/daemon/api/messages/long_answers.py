"""Give a client the whole text of an automatic reply that travelled as an attachment (`core.tasks.auto_reply`)."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Iterable

import trio

from fleettrio._util.answers import ANSWER_FILE
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.store.files.blobs import BlobId, Blobs
from fleettrio.ids import HostId
from fleettrio.schema import InboxMessage
from fleettrio.wire.files import Content

__all__ = ("restore_answers",)

MAX_RESTORED_BYTES = 32 * 1024 * 1024
"""Keeps a response within what a client accepts."""


async def restore_answers(messages: Iterable[tuple[InboxMessage, HostId]], executor: Executor) -> None:
    """Replace the body of each such reply by its file. One whose file is gone, or does not fit, stays as it is.

    Each message comes with the host that sent it.
    """
    room = MAX_RESTORED_BYTES
    for message, source in messages:
        if not message.auto or [file.name for file in message.files] != [ANSWER_FILE] or message.files[0].size > room:
            continue
        content = Content(bytes.fromhex(message.files[0].sha256), message.files[0].size)
        if text := await trio.to_thread.run_sync(_read, executor.files.blobs, (source, content)):
            message.body, message.files, room = text, [], room - len(text)


def _read(blobs: Blobs, blob_id: BlobId) -> bytes:
    with contextlib.suppress(OSError):
        text = blobs.read(blob_id, 0, blob_id[1].size)
        if hashlib.sha256(text).digest() == blob_id[1].digest:
            return text
    return b""
