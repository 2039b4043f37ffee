"""Detect redelivered messages, so that a recipient receives each message only once.

A message is identified by its id and recipient, and its content by its leaf hash. The same id with the same hash is a
duplicate, which is acknowledged and dropped. The same id with another hash is refused as `conflict`, unless the
message is a pool task that `replaces` the recorded copy, which has ended without an answer. Each copy names its
predecessor, so a delayed one cannot replace a later one.

The check runs twice. The consumer (`fleet.consume`) reads the stored rows for a batch and passes `known_leaf`
of each to the signature verifier. The core then checks the ledger in memory, which also holds the messages that arrived
after that read, including those earlier in the same batch.
"""

from fleettrio.core.inbound.tombstones import is_replaceable, is_tombstone, leaf_for
from fleettrio.core.model.handlers import Refused
from fleettrio.core.model.rows import Answer, InboxRow
from fleettrio.core.state.ledger import Ledger
from fleettrio.ids import Gid, HostId, Leaf
from fleettrio.wire.signing import VerifiedEnvelope


def known_leaf(row: InboxRow, host: HostId, arriving: bytes) -> Leaf | None:
    """Return the hash to compare with a message from `host` that has the id of `row` and the hash `arriving`.

    Return None if the row must not block the message: it records another host's RECALL, or it is a tombstone, which is
    applied after the message has been verified. Only then can it be seen whether the message replaces the row, too.
    """
    known = None if is_tombstone(row) else leaf_for(row, host)
    return None if known != arriving and (is_replaceable(row, host) or row.answer) else known


def is_duplicate(message: VerifiedEnvelope, known: Leaf | None) -> bool:
    """Compare `message` with the hash recorded for its id, if any. Raise `Refused` if they differ."""
    if known is not None and known != message.leaf:
        raise Refused("conflict", f"message {message.envelope.msg_id} was already received with different content")
    return known is not None


def find_existing(ledger: Ledger, message: VerifiedEnvelope, gid: Gid, stored: InboxRow | None) -> InboxRow | None:
    """Return the earlier copy of `message` for recipient `gid`, or its tombstone. Raise `Refused` on a conflict."""
    envelope = message.envelope
    row = ledger.get((envelope.msg_id, gid)) or stored
    if row is None or is_tombstone(row):
        return row
    known = leaf_for(row, envelope.host)
    if envelope.replaces and envelope.replaces == known:
        if is_replaceable(row, envelope.host):
            return None
        if row.answer in (Answer.REPLIED, Answer.AUTO):  # the reply has crossed this copy, and answers it
            return row
    return row if is_duplicate(message, known) else None
