"""Sign messages in batches and verify deliveries (see `docs/reference/wire.md`).

1. Checks run in the order of `REFUSAL_REASONS`, and the first failure gives the reason. Duplicates are recognised
   straight after parsing, regardless of their signature or the current fleet file. Otherwise a corrupted copy of a
   delivered message would cause a false FAILED receipt.
2. Only a `VerifiedEnvelope` is processed further, and only the verifier creates one. The exception is `of_neighbour`,
   for senders on this host, where local caller identification replaces the signature. It also restores a reply from
   its verified copy (`core.inbound.reply_copies`).
3. Nothing is cached before it is verified. Only valid signatures are cached, and only until the fleet changes.
4. A sealed message is opened last, and a `VerifiedEnvelope` holds the message that was inside it.
"""

import hashlib
from collections.abc import Sequence
from typing import Protocol

import msgspec
from nacl.bindings import crypto_sign, crypto_sign_seed_keypair

from fleettrio._accel import (
    MAX_BATCH,
    SeenSet,
    leaf_of,
    leaves_of,
    merkle,
    verify_many,
)
from fleettrio.errors import ProtocolMisuse, Undecryptable
from fleettrio.ids import FleetId, Gid, HostId, Leaf, WallMs
from fleettrio.wire.envelope import RECEIPT_KINDS, Envelope, Kind
from fleettrio.wire.fleet import Fleet, grant_for
from fleettrio.wire.gids import derive_gid, is_fleet_id
from fleettrio.wire.kinds import NEVER_PLAIN
from fleettrio.wire.parsed import Parsed, Refusal, parse_delivery, parse_many
from fleettrio.wire.sealing import SEALED_KINDS, Opener, Sealer

__all__ = (
    "MAX_BATCH",
    "REFUSAL_REASONS",
    "SENT_WITH_CC",
    "SKEW_FIX",
    "SKEW_MS",
    "Duplicate",
    "Judgement",
    "KnownLeaf",
    "Parsed",
    "QueueOwner",
    "Refusal",
    "Signer",
    "VerifiedEnvelope",
    "Verifier",
    "parse_delivery",
    "parse_many",
    "skew_problem",
)

REFUSAL_REASONS = (
    "malformed",
    "version",
    "wrong-fleet",
    "unknown-host",
    "revoked",
    "key-generation",
    "signature",
    "wrong-host",
    "wrong-recipient",
    "unknown-kind",
    "not-authorised",
    "conflict",
    "expired",
    "future",
    "undecryptable",
)
"""All refusal reasons, in the order in which they are checked."""
SENT_WITH_CC = "sent with CC or BCC"
"""A detail of `wrong-recipient`. It is part of the wire format, because senders recognise an altered copy by it."""

SKEW_MS = 30_000
"""The clock skew tolerated between hosts. It applies only when a message arrives."""
SKEW_FIX = "set both clocks, for example with `timedatectl set-ntp true`"

KnownLeaf = bytes
"""The hash of the message already stored under the same msgId and queue owner."""

_TOKEN = object()
_KINDS = frozenset(Kind)


def skew_problem(host: str, offset_ms: int) -> str:
    """Describe the clock offset of another host if it is more than is tolerated. Otherwise return an empty string."""
    if abs(offset_ms) <= SKEW_MS:
        return ""
    difference = f"{abs(offset_ms) / 1000:.0f} s {'ahead of' if offset_ms > 0 else 'behind'}"
    return f"the clock of {host} is {difference} this host's, so messages between them are refused"


class QueueOwner(Protocol):
    """The owner of the queue from which a message was consumed."""

    def takes(self, to: str) -> bool:
        """Return whether `to` is one of the queue's routing keys."""


# --- signing ------------------------------------------------------------------------------------


class Signer:
    """Signs for one host. `key_gen` and `public_key` describe the newest generation of its key."""

    def __init__(self, fleet_id: FleetId, host: HostId, key_gen: int, seed: bytes) -> None:
        """Create a signer from the 32-byte seed of the host's Ed25519 key."""
        self.fleet_id = fleet_id
        self.host = host
        self.key_gen = key_gen
        self.sealer = Sealer()
        self._secret_keys: dict[int, bytes] = {}
        self.add_key(key_gen, seed)

    def add_key(self, key_gen: int, seed: bytes) -> None:
        """Add another generation of the host's key."""
        public_key, self._secret_keys[key_gen] = crypto_sign_seed_keypair(seed)
        if key_gen >= self.key_gen:
            self.key_gen, self.public_key = key_gen, public_key

    def sign(self, messages: Sequence[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """Sign 1 to 256 `(header, body)` pairs with one signature and return `(signature, proof)` for each.

        The proof is empty for a batch of one.
        """
        return self.sign_leaves(leaves_of(messages))

    def sign_leaves(self, leaves: Sequence[bytes], key_gen: int = 0) -> list[tuple[bytes, bytes]]:
        """Sign like `sign`, given the messages' Merkle leaves and the generation that their headers name.

        The newest key signs in place of a missing one. That one is revoked, so the recipient refuses the message.
        """
        secret_key = self._secret_keys.get(key_gen) or self._secret_keys[self.key_gen]
        root, proofs = merkle(leaves)
        signature = crypto_sign(_signed_bytes(self.fleet_id, len(leaves), root), secret_key)[:64]
        return [(signature, proof) for proof in proofs]


def _signed_bytes(fleet_id: FleetId, count: int, root: bytes) -> bytes:
    return b"\0".join((b"fleettrio/1 root", fleet_id.encode(), count.to_bytes(2, "big") + root))


# --- verification results -----------------------------------------------------------------------


class VerifiedEnvelope(msgspec.Struct, frozen=True, gc=False):
    """A message that passed every check. Only `Verifier` and `of_neighbour` can create one."""

    envelope: Envelope
    header: bytes
    body: bytes
    sig: bytes
    """Empty, like `proof`, for a local message and for one that was sealed, whose signature covers other bytes."""
    proof: bytes
    leaf: Leaf
    seal: object
    is_relayed: bool = False
    """Whether a heartbeat has a relay's `hop` header, which is not signed."""
    wire_leaf: Leaf | None = None
    """That of the copy that arrived, if it was sealed."""

    def __post_init__(self) -> None:
        if self.seal is not _TOKEN:
            raise ProtocolMisuse("only the verifier may create a VerifiedEnvelope")
        msgspec.structs.force_setattr(self, "seal", None)  # so that a modified copy fails this check

    @classmethod
    def of_neighbour(cls, envelope: Envelope, header: bytes, body: bytes) -> VerifiedEnvelope:
        """Wrap an unsigned message from a sender on this host, whom the local API has already identified."""
        return cls(envelope, header, body, b"", b"", Leaf(leaf_of(header, body)), _TOKEN)

    def refusal(self, reason: str, detail: str) -> Refusal:
        """Refuse this message despite its valid signature."""
        envelope = self.envelope
        return Refusal(reason, detail, envelope, self.leaf, True, envelope.host, envelope.trace_id, self.wire_leaf)


class Duplicate(msgspec.Struct, frozen=True):
    """An exact copy of a known message. It only needs to be acknowledged."""

    envelope: Envelope
    leaf: Leaf


Judgement = VerifiedEnvelope | Refusal | Duplicate


# --- verifying ----------------------------------------------------------------------------------


class Verifier:
    """Verifies deliveries against the current fleet file, and opens the sealed ones with `opener`."""

    def __init__(self, fleet: Fleet, opener: Opener | None = None) -> None:
        self.opener = opener or Opener()
        self.set_fleet(fleet)

    def set_fleet(self, fleet: Fleet) -> None:
        """Verify against `fleet` from now on, and discard all cached results."""
        self.fleet = fleet
        self._valid_signatures = SeenSet(_SIGNATURE_CACHE_SIZE)
        self._gids: dict[tuple[HostId, bytes], Gid] = {}
        self._allowed: dict[tuple[HostId, str], bool] = {}

    def judge(
        self,
        parsed: Sequence[Parsed],
        owners: Sequence[QueueOwner],
        known: Sequence[KnownLeaf | None],
        now_ms: WallMs | int,
    ) -> list[Judgement]:
        """Verify a batch of deliveries and return a result for each.

        The three sequences have one item per delivery. `known` holds the hash of the message already stored under the
        same msgId and queue owner, or None. All signatures are verified in one call, and a shared one only once.
        """
        new = [item for item, leaf in zip(parsed, known, strict=True) if leaf is None or leaf != item.message_leaf]
        signed = iter(self._check_signatures(new))
        return [
            self._verify(item, owner, leaf, now_ms, next(signed))
            if leaf is None or leaf != item.message_leaf
            else Duplicate(item.envelope, item.message_leaf)
            for item, owner, leaf in zip(parsed, owners, known, strict=True)
        ]

    def distrust(self, item: Parsed) -> str:
        """Check only that `item` comes from the host it names, regardless of the time and the queue.

        Returns the refusal reason, or an empty string if the message is authentic.
        """
        [signed] = self._check_signatures([item])
        if not signed:
            return self._signature_problem(item)[0]
        return "" if self._sender_matches_host(item.envelope) else "wrong-host"

    def _check_signatures(self, items: Sequence[Parsed]) -> list[bool]:
        """Return, for each item, whether a trusted key of its claimed host signed it."""
        cache_keys: list[bytes] = []
        to_verify: dict[bytes, tuple[bytes, bytes, bytes]] = {}
        last: tuple[object, ...] = ()
        cache_key = b""
        for item in items:
            host, key_gen = item.envelope.host, item.envelope.key_gen
            batch = (host, key_gen, item.count, item.root, item.sig)
            if batch != last:
                last = batch
                key = self.fleet.key(host, key_gen)
                cache_key = _cache_key(item) if isinstance(key, bytes) else b""
                if isinstance(key, bytes) and cache_key not in self._valid_signatures:
                    to_verify[cache_key] = key, item.sig, _signed_bytes(self.fleet.fleet_id, item.count, item.root)
            cache_keys.append(cache_key)
        bad = {b""}
        for cache_key, good in zip(to_verify, verify_many(list(to_verify.values())) if to_verify else (), strict=True):
            if good:
                self._valid_signatures.add(cache_key)
            else:
                bad.add(cache_key)
        return [cache_key not in bad for cache_key in cache_keys]

    def _verify(
        self, item: Parsed, owner: QueueOwner, known: KnownLeaf | None, now_ms: int, signed: bool
    ) -> VerifiedEnvelope | Refusal:
        envelope = item.envelope
        problem = (
            (self._routing_problem(item, owner) or self._conflict_or_time_problem(item, known, now_ms))
            if signed
            else self._signature_problem(item)
        )
        if problem is None and envelope.sealed is None:
            is_relayed = item.headers.hop is not None
            return VerifiedEnvelope(
                envelope, item.header, item.body, item.sig, item.proof, item.leaf, _TOKEN, is_relayed
            )
        if problem is None:
            try:
                inner, header, body = self.opener.open(envelope, item.header, item.body)
            except Undecryptable as error:
                problem = error.reason, str(error)
            else:
                return VerifiedEnvelope(inner, header, body, b"", b"", item.message_leaf, _TOKEN, False, item.leaf)
        reason, detail = problem
        return Refusal.of(envelope, item.leaf, reason, detail, signature_good=signed)

    def _signature_problem(self, item: Parsed) -> tuple[str, str]:
        """Return the refusal reason and detail for a message that has no trusted signature."""
        envelope, fleet = item.envelope, self.fleet
        key = fleet.key(envelope.host, envelope.key_gen)
        signer = f"{envelope.host}, key generation {envelope.key_gen}"
        # The fleet id hint is unsigned, so it only explains a failed signature and never overrides a valid one.
        claimed_fleet = item.headers.fleet_id
        if claimed_fleet and claimed_fleet != fleet.fleet_id:
            shown = claimed_fleet if is_fleet_id(claimed_fleet) else "(invalid name)"
            return "wrong-fleet", f"sent from fleet {shown}, but this is fleet {fleet.fleet_id}"
        if isinstance(key, str):
            return key, signer
        if len(item.sig) != 64:
            return "signature", f"signature is {len(item.sig)} bytes, expected 64; {signer}"
        return "signature", f"not signed by {signer}"

    def _sender_matches_host(self, envelope: Envelope) -> bool:
        """Return whether the sender's gid derives from the signing host. Derived gids go into a bounded cache."""
        cache_key = envelope.host, envelope.sender_salt
        gid = self._gids.get(cache_key)
        if gid is None:
            if len(self._gids) == _GID_CACHE_SIZE:
                self._gids.clear()
            gid = self._gids[cache_key] = derive_gid(self.fleet.fleet_id, *cache_key)
        return gid == envelope.sender

    def _routing_problem(self, item: Parsed, owner: QueueOwner) -> tuple[str, str] | None:
        """Check the sender, recipient, kind and grants. Return a refusal reason and detail, or None."""
        envelope, fleet = item.envelope, self.fleet
        if not self._sender_matches_host(envelope):
            return "wrong-host", f"{envelope.sender} does not belong to {envelope.host}"
        if envelope.to.startswith("roster.") and envelope.to.split(".")[1] != envelope.host:
            return "wrong-host", f"{envelope.host} may not publish to {envelope.to}"
        if item.headers.has_cc:
            return "wrong-recipient", SENT_WITH_CC
        if not owner.takes(envelope.to):
            return "wrong-recipient", f"{envelope.to} is not a routing key of this queue"
        if envelope.kind not in _KINDS:
            return "unknown-kind", envelope.kind
        if envelope.sealed is not None and envelope.kind not in SEALED_KINDS:
            return "malformed", f"{envelope.kind} is never sealed"
        if envelope.sealed is None and (envelope.files is not None or envelope.kind in NEVER_PLAIN):
            return (
                "malformed",
                f"this {envelope.kind} must be sealed",
            )
        cache_key = envelope.host, envelope.kind
        allowed = self._allowed.get(cache_key)
        if allowed is None:
            allowed = self._allowed[cache_key] = fleet.allows(*cache_key)
        if not allowed:
            return "not-authorised", f"{envelope.host} was not granted {grant_for(envelope.kind)}"
        return None

    def _conflict_or_time_problem(self, item: Parsed, known: KnownLeaf | None, now_ms: int) -> tuple[str, str] | None:
        envelope = item.envelope
        if known is not None:
            return "conflict", f"{envelope.msg_id} was already received with different content"
        if now_ms > envelope.expires_at + SKEW_MS:
            return "expired", f"{now_ms - envelope.expires_at} ms ago"
        # Receipts are exempt: they are idempotent and true whatever the local time is, and a host whose clock is behind
        # would otherwise never learn the outcome of its messages. A directory is exempt because it is rarely repeated.
        if envelope.ts > now_ms + SKEW_MS and envelope.kind not in RECEIPT_KINDS and envelope.kind != Kind.DIRECTORY:
            return "future", f"timestamp is {envelope.ts - now_ms} ms in the future; check both hosts' clocks"
        return None


_SIGNATURE_CACHE_SIZE = 4096
_GID_CACHE_SIZE = 4096


def _cache_key(item: Parsed) -> bytes:
    """Hash the host, key generation, batch size, root and signature into a key for the signature cache."""
    signer = f"{item.envelope.host} {item.envelope.key_gen} {item.count} ".encode()
    return hashlib.blake2b(signer + item.root + item.sig, digest_size=16).digest()
