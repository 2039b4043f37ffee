"""Decide whether a queued message ends at its `expiresAt`.

The operator may be away for longer than any lifetime, so their inbox keeps replies, and messages with the longest
lifetime, until they are read. A shorter lifetime is the sender's choice, and still applies. The limits of the inbox and
of `[files]` bound what is kept.
"""

from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.ids import Gid
from fleettrio.wire.kinds import Kind, longest_lifetime_ms


def is_kept_until_read(row: InboxRow | SentRow, operator: Gid) -> bool:
    """Return whether a message stays queued after `expiresAt`. `operator` is that of the recipient's host."""
    if row.gid != operator:
        return False
    return row.kind == Kind.REPLY or row.expires_at - row.ts >= longest_lifetime_ms(Kind.SEND)
