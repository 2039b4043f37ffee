"""Take the reply to an open request from another host although the requester's inbox is full.

The broker queue of a full inbox is not consumed, so the replier's host also sends a copy that is addressed to this
gateway (`core.outbound.backlog`). It differs from the reply only in `to`.

Invariants:
1. Only the first reply to an open request is taken. Any other copy is dropped, and its original waits its turn.
2. The copy is stored as the original, which is then a duplicate.
"""

from collections.abc import Sequence

import msgspec

from fleettrio.core.inbound.intake import Intake
from fleettrio.core.model.actions import Ack, Action
from fleettrio.core.model.handlers import Refused
from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.core.state.loader import RowLoader
from fleettrio.ids import Now, Tag
from fleettrio.wire.envelope import decode_envelope
from fleettrio.wire.signing import VerifiedEnvelope


def receive_copy(intake: Intake, loader: RowLoader, tag: Tag, copy: VerifiedEnvelope, now: Now) -> list[Action]:
    """Store a reply that is addressed to this gateway if its requester awaits it, and acknowledge it."""
    requester = intake.requester_of(copy.envelope)
    if requester is None:
        return [Ack(tag)]
    header = copy.header.replace(copy.envelope.to.encode(), requester.encode(), 1)  # this keeps unknown fields
    envelope = decode_envelope(header)
    if envelope != msgspec.structs.replace(copy.envelope, to=requester):
        raise Refused("malformed", "the header names the gateway outside `to`")

    def then(known: Sequence[InboxRow | None], _: Sequence[SentRow | None], now: Now) -> list[Action]:
        if known[0] is not None or intake.requester_of(envelope) is None:
            return [Ack(tag)]
        return [*intake.receive(VerifiedEnvelope.of_neighbour(envelope, header, copy.body), requester, now), Ack(tag)]

    return loader.look_up(((envelope.msg_id, requester),), (), then, now)
