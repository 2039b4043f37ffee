"""Route each message that passed the checks of `wire.signing` to the handler for its kind.

Inbox queues carry agent messages, the control queue carries control messages and receipts, and the roster queue carries
presence. `wire.envelope` has already checked `to` against the kind, and the queue's owner has checked it against the
queue. A body that is invalid for its kind is refused as `malformed`, and an unsupported kind as `unknown-kind`.
"""

from collections.abc import Callable, Mapping, Sequence

from fleettrio.core.control.server import ControlServer
from fleettrio.core.fleet.encryption import check_can_decrypt
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.deduplication import find_existing
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.reply_copies import receive_copy
from fleettrio.core.inbound.tombstones import is_tombstone
from fleettrio.core.model.actions import Ack, Action
from fleettrio.core.model.delegates import ROLE
from fleettrio.core.model.endings import HOST_REVOKED
from fleettrio.core.model.events import Arrived, DuplicateArrived
from fleettrio.core.model.handlers import Refused
from fleettrio.core.model.kinds import SUPPORTED_KINDS
from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.core.model.topology import InboxQueue
from fleettrio.core.receipts.refusals import Refusals
from fleettrio.core.state.loader import RowLoader
from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import Gid, MsgId, Now, Tag
from fleettrio.wire.envelope import Kind
from fleettrio.wire.files import decode_files
from fleettrio.wire.fleet import needs_grant
from fleettrio.wire.signing import VerifiedEnvelope

INVALID_FILES = "invalid-files"

MessageHandler = Callable[[VerifiedEnvelope, Gid, Now], list[Action]]
"""Handles a new message for the local entity with the given gid. The dispatcher then acknowledges it."""
ControlHandler = Callable[[VerifiedEnvelope, Now], list[Action]]
"""Handles a request or response between gateways. The dispatcher then acknowledges it."""
ResponseHandler = Callable[[VerifiedEnvelope, Gid, SentRow | None, Now], list[Action]]
"""Handles a response, given the outbox row that its `re` refers to. The dispatcher then acknowledges it."""
TaggedHandler = Callable[[Tag, VerifiedEnvelope, Now], list[Action]]
"""Handles presence or a receipt, and must acknowledge or reject the delivery itself."""


class Dispatcher:
    """Routes each verified message to the handler for its kind."""

    def __init__(
        self,
        gateway: Gid,
        roster: Roster,
        inbox: Inbox,
        loader: RowLoader,
        control_server: ControlServer,
        refusals: Refusals,
        *,
        messages: Mapping[str, MessageHandler],
        responses: Mapping[str, ResponseHandler],
        control: Mapping[str, ControlHandler],
        tagged: Mapping[str, TaggedHandler],
    ) -> None:
        self._gateway = gateway
        self._roster = roster
        self._inbox = inbox
        self._loader = loader
        self._control_server = control_server
        self._refusals = refusals
        self.messages: dict[str, MessageHandler] = {
            Kind.SEND: self.enqueue,
            Kind.REPLY: self.enqueue,
            Kind.BROADCAST: self._broadcast,
            **messages,
        }
        self.responses = responses
        self.control = control
        self.tagged = tagged
        if missing := [kind for kind in SUPPORTED_KINDS if not self._has_handler(kind)]:
            raise ValueError(f"no handler for the supported kinds {', '.join(missing)}")

    def _has_handler(self, kind: str) -> bool:
        if kind in self.messages or kind in self.responses or kind in self.control or kind in self.tagged:
            return True
        return self._control_server.handles(kind)

    def dispatch(self, event: Arrived, now: Now) -> list[Action]:
        """Pass a message to its handler, turning `Refused` and `MalformedEnvelope` into a refusal."""
        try:
            check_can_decrypt(event)
            return self._route(event, now)
        except MalformedEnvelope as error:
            return self._refuse(event, "malformed", str(error), now)
        except Refused as refused:
            return self._refuse(event, refused.reason, refused.detail, now)

    def on_duplicate(self, event: DuplicateArrived, now: Now) -> list[Action]:
        """Acknowledge a duplicate. For a control request, also resend its result."""
        return [*(self._control_server.on_duplicate(event.request, now) if event.request else []), Ack(event.tag)]

    def _route(self, event: Arrived, now: Now) -> list[Action]:
        message, kind, tag = event.message, event.message.envelope.kind, event.tag
        if not self._has_handler(kind):
            raise Refused("unknown-kind", f"{kind} is not supported by this version")
        if self._roster.is_revoked and needs_grant(kind) and not self._roster.is_local(message.envelope.host):
            raise Refused(HOST_REVOKED, "the fleet's owner revoked the recipient's host")
        if message.envelope.files is not None:
            _check_files(kind, message.envelope.files)
        if kind == Kind.CHUNK:  # chunks and copies of replies use the gateway's own inbox queue
            return self.tagged[kind](tag, message, now)
        if message.envelope.to == self._gateway and kind == Kind.REPLY:
            return receive_copy(self._inbox.intake, self._loader, tag, message, now)
        if isinstance(event.owner, InboxQueue) and kind in self.responses:
            return self._response(event, event.owner, now)
        if isinstance(event.owner, InboxQueue):
            return [*self._message(event.owner, message, event.known, now), Ack(tag)]
        if kind in self.tagged:
            return self.tagged[kind](tag, message, now)
        if kind in self.control:
            return [*self.control[kind](message, now), Ack(tag)]
        return [*self._control_server.accept(message, now), Ack(tag)]

    def _response(self, event: Arrived, owner: InboxQueue, now: Now) -> list[Action]:
        message, envelope = event.message, event.message.envelope

        def on_loaded(_: Sequence[InboxRow | None], sent: Sequence[SentRow | None], now: Now) -> list[Action]:
            try:
                known = self._existing_row(owner, message, event.known)
                if known is not None and not is_tombstone(known):
                    return [Ack(event.tag)]
                return [*self.responses[envelope.kind](message, owner.gid, sent[0], now), Ack(event.tag)]
            except Refused as refused:
                return self._refuse(event, refused.reason, refused.detail, now)

        return self._loader.look_up((), ((envelope.re or MsgId(""), envelope.sender),), on_loaded, now)

    def _existing_row(self, owner: InboxQueue, message: VerifiedEnvelope, stored: InboxRow | None) -> InboxRow | None:
        """Return the ledger row for a message, if there is one.

        A row exists if the message arrived twice in one batch, was recalled while the store was being read, or has a
        tombstone. Raises `Refused` if the recipient is gone or stopping.
        """
        entity = self._roster.entities.get(owner.gid)
        if entity is None or entity.status == "stopping":
            raise Refused("recipient-gone", "the recipient no longer exists")
        return find_existing(self._inbox.ledger, message, owner.gid, stored)

    def _message(self, owner: InboxQueue, message: VerifiedEnvelope, stored: InboxRow | None, now: Now) -> list[Action]:
        envelope, known = message.envelope, self._existing_row(owner, message, stored)
        if known is not None and not is_tombstone(known):
            return []
        if known is not None:
            ended = self._inbox.intake.apply_tombstone(message, owner.gid, known, now)
            if ended is not None:
                return ended
        return self.messages[envelope.kind](message, owner.gid, now)

    def enqueue(self, message: VerifiedEnvelope, gid: Gid, now: Now) -> list[Action]:
        return self._inbox.intake.receive(message, gid, now)

    def _broadcast(self, message: VerifiedEnvelope, gid: Gid, now: Now) -> list[Action]:
        """Queue a broadcast, unless this member of the group is its sender, or this host left it out when sending."""
        is_left_out = self._roster.entities[gid].role == ROLE and self._roster.is_local(message.envelope.host)
        if gid == message.envelope.sender or is_left_out:
            return []
        return self._inbox.intake.receive(message, gid, now, is_published=True)

    def _refuse(self, event: Arrived, reason: str, detail: str, now: Now) -> list[Action]:
        return self._refusals.refuse(event.tag, event.owner, event.message.refusal(reason, detail), now)


def _check_files(kind: str, field: bytes) -> None:
    if kind not in (Kind.SEND, Kind.REPLY):
        raise Refused(INVALID_FILES, f"{kind} takes no attachments")
    try:
        decode_files(field)
    except MalformedEnvelope as error:
        raise Refused(INVALID_FILES, str(error)) from None
