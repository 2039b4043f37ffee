"""Detect redelivered messages, so that a recipient receives each message only once.

A message is identified by its id and recipient, and its content by its leaf hash. The same id with the same hash is a
duplicate, which is acknowledged and dropped. The same id with another hash is refused as `conflict`.

The check runs twice. The consumer (`runtime.tasks.consume`) reads the stored rows for a batch and passes `known_leaf`
of each to the signature verifier. The core then checks the ledger in memory, which also holds the messages that arrived
after that read, including those earlier in the same batch.
"""

from __future__ import annotations

from fleettrio.core.inbound.tombstones import is_tombstone, leaf_for
from fleettrio.core.model.handlers import Refused
from fleettrio.core.model.rows import InboxRow
from fleettrio.core.state.ledger import Ledger
from fleettrio.ids import Gid, HostId, Leaf
from fleettrio.wire.signing import VerifiedEnvelope

__all__ = ("find_existing", "is_duplicate", "known_leaf")


def known_leaf(row: InboxRow, host: HostId) -> Leaf | None:
    """Return the hash to compare with a message from `host` that has the id of `row`.

    Return None if the row must not block the message: it records another host's RECALL, or it is a tombstone, which is
    applied after the message has been verified.
    """
    return None if is_tombstone(row) else leaf_for(row, host)


def is_duplicate(message: VerifiedEnvelope, known: Leaf | None) -> bool:
    """Compare `message` with the hash recorded for its id, if any. Raise `Refused` if they differ."""
    if known is not None and known != message.leaf:
        raise Refused("conflict", f"message {message.envelope.msg_id} was already received with different content")
    return known is not None


def find_existing(ledger: Ledger, message: VerifiedEnvelope, gid: Gid) -> InboxRow | None:
    """Return the earlier copy of `message` for recipient `gid`, or its tombstone. Raise `Refused` on a conflict."""
    row = ledger.get((message.envelope.msg_id, gid))
    if row is None or is_tombstone(row):
        return row
    return row if is_duplicate(message, leaf_for(row, message.envelope.host)) else None
