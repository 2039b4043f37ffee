"""Describe the encryption of stored messages, including those that releases without it have stored."""

from collections.abc import Sequence

from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.wire.sealing import UNOBTAINABLE_CLAIM

UNREAD = "it arrived encrypted while this host ran a release that could not read it"


def was_encrypted(row: SentRow, members: Sequence[SentRow] = ()) -> bool | None:
    """Return whether a message left this host encrypted, or None if it never left. Any copy of a broadcast counts."""
    if not members:
        return row.is_encrypted
    known = [each.is_encrypted for each in (row, *members) if each.is_encrypted is not None]
    return all(known) if known else None


def is_ciphertext(row: InboxRow | SentRow) -> bool:
    """Return whether an earlier release of this host stored the message without being able to open it."""
    return isinstance(row, InboxRow) and row.claim == UNOBTAINABLE_CLAIM
