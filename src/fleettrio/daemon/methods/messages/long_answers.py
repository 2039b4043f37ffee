"""Attach an explicit reply that is too long for a body, and give a client the whole text of any such reply.

`core.tasks.auto_reply` attaches the automatic ones.
"""

import contextlib
import hashlib
from collections.abc import Iterable

import msgspec
import trio

from fleettrio._util.answers import ANSWER_FILE, MIN_BODY_BYTES, cut_answer, lacks_part, omission
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.store.files.blobs import BlobId, Blobs
from fleettrio.ids import HostId
from fleettrio.schema import InboxMessage, Reply
from fleettrio.schema.files import Attachment
from fleettrio.wire.files import MAX_FILES, Content
from fleettrio.wire.kinds import Kind

MAX_RESTORED_BYTES = 32 * 1024 * 1024
"""Keeps a response within what a client accepts."""


async def fit_reply(reply: Reply, host: HostId, executor: Executor) -> Reply:
    """Move the text of a reply to `host` into a last attachment, if it exceeds either host's limit.

    A reply that cannot be attached is returned unchanged, and the core refuses it.
    """
    if len(reply.body) <= MIN_BODY_BYTES or reply.body.isspace():
        return reply
    roster = executor.gateway.roster
    own_limit = executor.gateway.settings.body_limit
    limit = min(own_limit, roster.body_limit_of(host) or own_limit)
    files = list(reply.files or ())
    if len(reply.body) <= limit or len(files) >= MAX_FILES:
        return reply
    if not await executor.files.keep(reply.body):
        return reply
    content = Content(hashlib.sha256(reply.body).digest(), len(reply.body))
    name = f"reply-{content.digest[:4].hex()}.txt"
    files.append(Attachment(executor.files.handles.issue(content), name))
    return msgspec.structs.replace(reply, body=cut_answer(reply.body, limit, _attached_as(name)), files=files)


def _attached_as(name: str) -> str:
    return f"the reply exceeds a host's limit; all of it is attached as {name}"


async def restore_answers(
    messages: Iterable[tuple[InboxMessage, HostId]], executor: Executor, *, keeps_body: bool
) -> None:
    """Replace the body of each such reply by its file. One whose file is gone, or does not fit, stays as it is.

    Each message has files, and comes with the host that sent it. With `keeps_body`, the file only decides whether
    the reply is `incomplete`.
    """
    room = MAX_RESTORED_BYTES
    for message, source in messages:
        file = message.files[-1]
        if not _is_whole_text(file.name, message) or file.size > room:
            continue
        content = Content(bytes.fromhex(file.sha256), file.size)
        if text := await trio.to_thread.run_sync(_read, executor.files.blobs, (source, content)):
            message.incomplete = lacks_part(text, is_auto=message.auto)
            if not keeps_body:
                message.body, message.files = text, message.files[:-1]
                room -= len(text)


def _is_whole_text(name: str, message: InboxMessage) -> bool:
    if message.auto:
        return name == ANSWER_FILE
    return message.kind == Kind.REPLY and message.body.endswith(omission(_attached_as(name)).encode())


def _read(blobs: Blobs, blob_id: BlobId) -> bytes:
    with contextlib.suppress(OSError):
        text = blobs.read(blob_id, 0, blob_id[1].size)
        if hashlib.sha256(text).digest() == blob_id[1].digest:
            return text
    return b""
