"""Remember the copies that this host refused, so that a sender's `failed` stays true.

The cause of a refusal can pass, as a wrong clock or an outdated fleet file does, and a broker or a relay can then bring
the same copy again.

Invariants:
1. A refusal is stored before it is reported. That copy is refused again, unless an operator has retried it.
2. While fleet files differ, a report is easily lost: the sender may not trust this host's key yet, or the report waits
   in a backlog when the connection ends. Such a refusal is reported again when a QUERY finds the message `absent`.
3. A refusal is not remembered if it could hit a valid copy with the same leaf: the original of an altered copy, or the
   sender's retry of an unsealed one, which no supported release sends. Each sealed copy has its own wire leaf.
4. A copy is remembered until it expires. Anyone can cause refusals, so there are at most `MAX_COPIES`, and unproven
   ones get only half of those. A refusal beyond that says so, and leaves its sender's outcome unknown.
5. A sender can have a copy of its own blocked in advance, if the broker has lost it (`core.receipts.reconcile`).
"""

import contextlib
import heapq
from collections.abc import Mapping

import msgspec

from fleettrio.core.model.actions import Action, RecordSetting
from fleettrio.core.model.kinds import RECEIPTED_KINDS, RETRYABLE_KINDS
from fleettrio.core.model.rows import Key
from fleettrio.core.state.outcomes import may_be_altered
from fleettrio.ids import HostId, Leaf, Now, WallMs
from fleettrio.wire.kinds import Kind, longest_lifetime_ms
from fleettrio.wire.signing import SKEW_MS, Refusal

MAX_COPIES = 16_384
_SETTING_PREFIX = "refused-copy."
_SLOTS_OF_0_6 = 1_024
_LONGEST_MS = longest_lifetime_ms(Kind.REPLY)
FLEET_FILE_REASONS = ("unknown-host", "key-generation", "revoked", "not-authorised", "undecryptable")
"""The refusals that end once both hosts have the same fleet file."""
RETRY_MARK = "retried"
"""The unsigned `dead` header with which `dlq retry` republishes a dead letter."""


class RefusedCopy(msgspec.Struct, frozen=True):
    """One refusal. Its fields are the keys of a stored JSON object."""

    number: int
    """That of the setting that holds it."""
    key: Key
    leaf: Leaf
    host: HostId
    reason: str
    detail: str
    at: WallMs
    expires_at: WallMs | None = None
    """Release 0.6.0 stored none, and numbered its refusals without limit."""


def must_be_remembered(refusal: Refusal) -> bool:
    """Return whether the sender will take the refusal as final, and a duplicate can be told from a valid copy."""
    envelope = refusal.envelope
    if envelope is None or envelope.kind not in RECEIPTED_KINDS or may_be_altered(refusal.reason, refusal.detail):
        return False
    return bool(envelope.sealed or refusal.wire_leaf) or envelope.kind not in RETRYABLE_KINDS


def stored_copies(settings: Mapping[str, str]) -> tuple[str, ...]:
    """Select the records for `RefusedCopies` from the store's settings."""
    return tuple(value for name, value in settings.items() if name.startswith(_SETTING_PREFIX))


class RefusedCopies:
    """The refused copies of each message, from the fleet's realm and the coordinator's."""

    def __init__(self, stored: tuple[str, ...]) -> None:
        self._copies: dict[Key, dict[tuple[HostId, Leaf], RefusedCopy]] = {}
        self._by_expiry: list[tuple[WallMs, int, RefusedCopy]] = []
        copies = []
        for record in stored:
            with contextlib.suppress(msgspec.DecodeError):
                copies.append(msgspec.json.decode(record, type=RefusedCopy))
        for copy in sorted(copies, key=lambda copy: copy.at):
            number = copy.number % _SLOTS_OF_0_6 if copy.expires_at is None else copy.number
            self._add(msgspec.structs.replace(copy, number=number))
        self._next_number = max((number + 1 for _, number, _ in self._by_expiry), default=0)

    def find(self, key: Key, host: HostId, leaf: Leaf) -> RefusedCopy | None:
        return self._copies.get(key, {}).get((host, leaf))

    def latest(self, key: Key) -> RefusedCopy | None:
        return next(reversed(self._copies.get(key, {}).values()), None)

    def record(self, key: Key, leaf: Leaf, refusal: Refusal, expires_at: WallMs, now: Now) -> list[Action]:
        """Remember the refusal of the copy with the wire leaf `leaf`. Return nothing if there is no room."""
        host = HostId(refusal.host)
        if (copy := self.find(key, host, leaf)) is None:  # a known one is stored again, in case the store had failed
            if (number := self._free_number(MAX_COPIES if refusal.signature_good else MAX_COPIES // 2, now)) is None:
                return []
            if not refusal.signature_good:
                expires_at = min(expires_at, WallMs(now.wall + _LONGEST_MS))
            self._add(
                copy := RefusedCopy(number, key, leaf, host, refusal.reason, refusal.detail, now.wall, expires_at)
            )
        return [RecordSetting(f"{_SETTING_PREFIX}{copy.number}", msgspec.json.encode(copy).decode())]

    def _add(self, copy: RefusedCopy) -> None:
        self._copies.setdefault(copy.key, {})[copy.host, copy.leaf] = copy
        until = (copy.expires_at or copy.at + _LONGEST_MS) + SKEW_MS
        heapq.heappush(self._by_expiry, (WallMs(until), copy.number, copy))

    def _free_number(self, limit: int, now: Now) -> int | None:
        """Return a new number below `limit`. Only then forget an expired copy, since the clock may be wrong."""
        if self._next_number < limit:
            self._next_number += 1
            return self._next_number - 1
        if not self._by_expiry or self._by_expiry[0][0] >= now.wall:
            return None
        _, number, expired = heapq.heappop(self._by_expiry)
        others = self._copies.pop(expired.key, {})
        others.pop((expired.host, expired.leaf), None)
        if others:
            self._copies[expired.key] = others
        return number
