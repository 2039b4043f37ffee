"""Remember the copies that this host refused, so that a sender's `failed` stays true.

The cause of a refusal can pass, as a wrong clock or an outdated fleet file does, and a broker or a relay can then bring
the same copy again.

Invariants:
1. A refusal is stored before it is reported. That copy is refused again, unless an operator has retried it.
2. While fleet files differ, a report is easily lost: the sender may not trust this host's key yet, or the report waits
   in a backlog when the connection ends. Such a refusal is reported again when a QUERY finds the message `absent`.
3. A refusal is not remembered if it could hit a valid copy with the same leaf: the original of an altered copy, or the
   sender's retry of an unsealed one. Each sealed copy has its own wire leaf.
4. Anyone can cause refusals, so the newest replaces the oldest of `MAX_COPIES`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping

import msgspec

from fleettrio.core.model.actions import Action, RecordSetting
from fleettrio.core.model.kinds import QUERYABLE_KINDS, RETRYABLE_KINDS
from fleettrio.core.model.rows import Key
from fleettrio.core.state.outcomes import may_be_altered
from fleettrio.ids import Gid, HostId, Leaf, Now, WallMs
from fleettrio.wire.signing import Refusal

__all__ = ("FLEET_FILE_REASONS", "MAX_COPIES", "RETRY_MARK", "RefusedCopies", "RefusedCopy", "stored_copies")

MAX_COPIES = 1_024
_SETTING_PREFIX = "refused-copy."
FLEET_FILE_REASONS = ("unknown-host", "key-generation", "revoked", "not-authorised", "undecryptable")
"""The refusals that end once both hosts have the same fleet file."""
RETRY_MARK = "retried"
"""The unsigned `dead` header with which `dlq retry` republishes a dead letter."""


class RefusedCopy(msgspec.Struct, frozen=True):
    """One refusal. Its fields are the keys of a stored JSON object."""

    number: int
    key: Key
    leaf: Leaf
    host: HostId
    reason: str
    detail: str
    at: WallMs


def stored_copies(settings: Mapping[str, str]) -> tuple[str, ...]:
    """Select the records for `RefusedCopies` from the store's settings."""
    return tuple(value for name, value in settings.items() if name.startswith(_SETTING_PREFIX))


class RefusedCopies:
    """The latest refused copy of each message, oldest first."""

    def __init__(self, stored: tuple[str, ...]) -> None:
        copies = []
        for record in stored:
            with contextlib.suppress(msgspec.DecodeError):
                copies.append(msgspec.json.decode(record, type=RefusedCopy))
        self._copies = {copy.key: copy for copy in sorted(copies, key=lambda copy: copy.number)}
        self._number = max((copy.number for copy in copies), default=0)

    def get(self, key: Key) -> RefusedCopy | None:
        return self._copies.get(key)

    def record(self, refusal: Refusal, gid: Gid, now: Now) -> list[Action]:
        """Remember a refusal of a message for `gid`, if its sender follows the outcome."""
        envelope, leaf = refusal.envelope, refusal.leaf
        if envelope is None or leaf is None or envelope.kind not in QUERYABLE_KINDS:
            return []
        retry_has_same_leaf = envelope.sealed is None and envelope.kind in RETRYABLE_KINDS
        if retry_has_same_leaf or may_be_altered(refusal.reason, refusal.detail):
            return []
        self._number += 1
        key = envelope.msg_id, gid
        self._copies.pop(key, None)
        copy = RefusedCopy(self._number, key, leaf, envelope.host, refusal.reason, refusal.detail, now.wall)
        self._copies[key] = copy
        if len(self._copies) > MAX_COPIES:
            del self._copies[next(iter(self._copies))]
        return [RecordSetting(f"{_SETTING_PREFIX}{self._number % MAX_COPIES}", msgspec.json.encode(copy).decode())]
