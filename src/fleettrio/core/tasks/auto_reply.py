"""Send an agent's final message as the reply to a task."""

from __future__ import annotations

import msgspec

from fleettrio._util.answers import fit_answer
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, AutoReply, RecordSent
from fleettrio.core.model.depth import Depths
from fleettrio.core.model.envelopes import GatewayIdentity, message, sent_row
from fleettrio.core.model.rows import InboxRow, SentState
from fleettrio.core.outbound.backlog import Backlog
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import Now
from fleettrio.wire.envelope import Kind, default_lifetime_ms, encode_envelope
from fleettrio.wire.signing import VerifiedEnvelope

__all__ = ("PROGRESS_HEADER", "AutoReplier")

PROGRESS_HEADER = b"\n\n[earlier progress: the agent wrote the text below while it was waiting for its work]\n"
_CUT = b"\n[the rest of the progress exceeds the size limit]"


def _with_progress(answer: bytes, progress: bytes, limit: int) -> bytes:
    """Append the final messages of earlier turns, since one of them may have been the real report."""
    room = limit - len(answer) - len(PROGRESS_HEADER)
    if not progress or progress == answer.strip() or room < len(_CUT):
        return answer
    if len(progress) > room:
        progress = progress[: room - len(_CUT)].decode("utf-8", "ignore").encode() + _CUT
    return answer + PROGRESS_HEADER + progress


class AutoReplier:
    """Sends the final message of a turn as a REPLY marked `auto`.

    No client would retry such a reply, so it is stored at once (`core.outbound.backlog`).
    """

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        links: Links,
        outbox: Outbox,
        inbox: Inbox,
        backlog: Backlog,
        depths: Depths,
        body_limit: int,
    ) -> None:
        self._me = me
        self._roster = roster
        self._links = links
        self._outbox = outbox
        self._inbox = inbox
        self._backlog = backlog
        self._depths = depths
        self._body_limit = body_limit

    def send(self, task: InboxRow, reply: AutoReply, now: Now) -> list[Action]:
        """Send the reply to `task`, followed by its earlier progress. Beyond the body limit it is cut, with a mark."""
        entity = self._roster.entities.get(task.gid)
        is_local = task.from_host == self._me.host
        if entity is None or (is_local and task.sender not in self._roster.entities):
            return []
        body = _with_progress(fit_answer(reply.text, self._body_limit), task.progress.encode(), self._body_limit)
        envelope = message(
            self._me,
            Kind.REPLY,
            entity,
            task.sender,
            msg_id=reply.msg_id,
            trace_id=task.trace_id,
            expires_in_ms=default_lifetime_ms(Kind.REPLY),
            now=now,
            re=task.msg_id,
            depth=self._depths.answer_depth(task.gid, task),
            auto=True,
        )
        envelope = self._inbox.loop_guard.stamp(envelope, task.from_host, body, now)
        header = encode_envelope(envelope)
        row = sent_row(envelope, header, body, task.sender, task.from_host)
        if is_local:
            row = msgspec.structs.replace(row, state=SentState.CONFIRMED)
            self._outbox.accept(row, now)
            arrived = self._inbox.intake.receive(
                VerifiedEnvelope.of_neighbour(envelope, header, body), task.sender, now
            )
            return [RecordSent(row), *arrived]
        if barrier := self._links.barrier(row.to_host, row.kind):
            self._outbox.accept(row, now)
            return [RecordSent(row, body=body), *self._outbox.fail(row.key, *barrier, now)]
        return self._backlog.add(row, body, now)[1]
