"""Send an agent's final message as the reply to a task.

Rules:
1. The answer is followed by the task's earlier progress, since that may have been the real report.
2. The body fits the limits of both hosts. Of a longer text it has the beginning and a mark, and the whole text is
   attached. The reply does not depend on that file: `core.files.receiving` delivers it without one that fails.
3. If a host or the broker still rejects a reply for its size or its file, the beginning is sent, which always fits.
"""

import hashlib
from collections.abc import Callable

import msgspec

from fleettrio._util.answers import ANSWER_FILE, DEFAULT_BODY_BYTES, MIN_BODY_BYTES, cut_answer, fit_answer
from fleettrio.core.fleet.link import BROKER_REJECTED
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, AutoReply, StoreFile
from fleettrio.core.model.depth import Depths
from fleettrio.core.model.envelopes import GatewayIdentity, message
from fleettrio.core.model.rows import Entity, InboxRow, SentRow
from fleettrio.core.state.outcomes import refusal_reason
from fleettrio.core.state.recent import Recent
from fleettrio.ids import Gid, HostId, MsgId, Now, TraceId, short_id
from fleettrio.wire.envelope import Envelope, Kind, decode_envelope, default_lifetime_ms
from fleettrio.wire.files import (
    FILE_CORRUPT,
    FILE_MISSING,
    FILES_QUOTA,
    FILES_UNROUTABLE,
    AttachedFile,
    Content,
    encode_files,
)
from fleettrio.wire.gids import new_msg_id

PROGRESS_HEADER = b"\n\n[earlier progress: the agent wrote the text below while it was waiting for its work]\n"
_TOO_MUCH = ("malformed", BROKER_REJECTED, FILE_CORRUPT, FILE_MISSING, FILES_QUOTA, FILES_UNROUTABLE)
"""The reasons for which a host or the broker rejects a reply because of its size or its file."""
_MAX_BEGINNINGS = 256


def _with_progress(task: InboxRow, answer: bytes) -> bytes:
    progress = task.progress.encode()
    return answer + PROGRESS_HEADER + progress if progress and progress != answer.strip() else answer


class AutoReplier:
    """Sends the final message of a turn as a REPLY marked `auto`."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        dispatch: Callable[[Envelope, HostId, bytes, Now], list[Action]],
        depths: Depths,
        body_limit: int,
    ) -> None:
        self._me = me
        self._roster = roster
        self._dispatch = dispatch
        self._depths = depths
        self._body_limit = body_limit
        self._beginnings: Recent[bytes] = Recent(_MAX_BEGINNINGS)
        """For rule 3. After a restart, only the preview in a reply's row is left."""

    def send(self, task: InboxRow, reply: AutoReply, now: Now) -> list[Action]:
        """Send the reply to `task`."""
        entity, host = self._roster.entities.get(task.gid), task.from_host
        if entity is None or (host == self._me.host and task.sender not in self._roster.entities):
            return []
        text, depth = _with_progress(task, reply.text), self._depths.answer_depth(task.gid, task)
        envelope = self._envelope(entity, task.sender, reply.msg_id, task.trace_id, task.msg_id, depth, now)
        if len(text) <= MIN_BODY_BYTES:
            return self._dispatch(envelope, host, text, now)
        self._beginnings.put((reply.msg_id, task.sender), text[:MIN_BODY_BYTES])
        limit = self._limit_for(host)
        if not self.attachment(task, reply.text):
            return self._dispatch(envelope, host, fit_answer(text, limit), now)
        why = f"the answer exceeds the limit of {limit} bytes; all of it is attached as {ANSWER_FILE}"
        body = cut_answer(text, limit, f"{why}, unless that file could not be transferred")
        files = encode_files([AttachedFile(ANSWER_FILE, Content(hashlib.sha256(text).digest(), len(text)))])
        return [StoreFile(text), *self._dispatch(msgspec.structs.replace(envelope, files=files), host, body, now)]

    def attachment(self, task: InboxRow, answer: bytes) -> bytes:
        """Return the file that `send` would attach to this answer, or nothing."""
        text = _with_progress(task, answer)
        is_too_long = len(text) > MIN_BODY_BYTES and len(text) > self._limit_for(task.from_host)
        return text if is_too_long else b""

    def on_failed(self, row: SentRow, now: Now) -> list[Action]:
        """Send the beginning of a reply that was too much for its recipient's host."""
        (preview, size), entity = row.preview_and_size, self._roster.entities.get(row.sender)
        if entity is None or refusal_reason(row.reason) not in _TOO_MUCH or (size <= MIN_BODY_BYTES and not row.files):
            return []
        if not (failed := decode_envelope(row.header)).auto:
            return []
        short = short_id(row.msg_id)
        command = f"fleettrio files {short}" if row.files else f"fleettrio show {short} --body"
        why = f"the whole answer could not reach {row.to_host}; to get it, run `{command}` on {self._me.host}"
        body = cut_answer(self._beginnings.get(row.key) or preview.encode(), MIN_BODY_BYTES, why)
        msg_id = new_msg_id(now.wall, row.leaf[:10])
        envelope = self._envelope(entity, row.gid, msg_id, row.trace_id, row.re, failed.depth, now)
        return self._dispatch(envelope, row.to_host, body, now)

    def _limit_for(self, host: HostId) -> int:
        """Return the size of the largest body for `host`. If that is unknown, an attachment is the safer way."""
        if host == self._me.host:
            return self._body_limit
        return min(self._body_limit, self._roster.body_limit_of(host) or DEFAULT_BODY_BYTES)

    def _envelope(
        self, entity: Entity, to: Gid, msg_id: MsgId, trace_id: TraceId, re: MsgId | None, depth: int | None, now: Now
    ) -> Envelope:
        return message(
            self._me,
            Kind.REPLY,
            entity,
            to,
            msg_id=msg_id,
            trace_id=trace_id,
            expires_in_ms=default_lifetime_ms(Kind.REPLY),
            now=now,
            re=re,
            depth=depth,
            auto=True,
        )
