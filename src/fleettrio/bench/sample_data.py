"""Input for the microbenchmarks: a batch of realistic 1 KiB messages from one host. Only the ciphertext varies."""

from __future__ import annotations

import random
import struct
from collections.abc import Sequence
from typing import TYPE_CHECKING

from nacl.bindings import crypto_sign, crypto_sign_seed_keypair

from fleettrio._accel import leaf_of
from fleettrio.ids import FleetId, HostId, TraceId, WallMs
from fleettrio.wire.envelope import Envelope, Kind, encode_envelope
from fleettrio.wire.fleet import Fleet, FleetHost, HostKey
from fleettrio.wire.gids import derive_gid, new_msg_id
from fleettrio.wire.headers import table_for
from fleettrio.wire.sealing import OPENS, Opener, Sealer
from fleettrio.wire.signing import Signer

if TYPE_CHECKING:
    from fleettrio.daemon.broker.port import RawPublish

BATCH = 64
CHANNEL, FRAME_MAX = 1, 131_072
NOW = WallMs(1_800_000_000_000)
_FLEET_ID, _HOST = FleetId("bench"), HostId("alpha")
_BODY_BYTES = 1024
_random = random.Random(80)  # noqa: S311 - the same bytes in every run
_SALT = _random.randbytes(16)
_SENDER = derive_gid(_FLEET_ID, _HOST, _SALT)
RECIPIENT = derive_gid(_FLEET_ID, HostId("beta"), _random.randbytes(16))
_BODIES = [_random.randbytes(_BODY_BYTES) for _ in range(BATCH)]
_IDS = [(new_msg_id(NOW, _random.randbytes(10)), TraceId(_random.randbytes(16).hex())) for _ in range(BATCH)]
_BLINDS = [_random.randbytes(16) for _ in range(BATCH)]
_SEED, _RECIPIENT_SEED = bytes(range(32)), bytes(range(32, 64))
_READERS = (crypto_sign_seed_keypair(_RECIPIENT_SEED)[0],)

Message = tuple[Envelope, bytes, bytes, bytes]
"""An envelope, its encoded header, its body and their leaf."""


class Queue:
    """A queue owner that accepts only messages addressed to `RECIPIENT`."""

    def takes(self, to: str) -> bool:
        return to == RECIPIENT


def envelopes() -> list[Envelope]:
    return [
        Envelope(
            kind=Kind.SEND,
            msg_id=msg_id,
            trace_id=trace_id,
            sender=_SENDER,
            sender_salt=_SALT,
            to=RECIPIENT,
            host=_HOST,
            key_gen=1,
            ts=NOW,
            expires_at=WallMs(NOW + 3_600_000),
            depth=1,
            when="idle",
            intent="directive",
            wants_reply=True,
            opens=OPENS,
            blind=blind,
        )
        for (msg_id, trace_id), blind in zip(_IDS, _BLINDS, strict=True)
    ]


def messages(sent: Sequence[Envelope]) -> list[Message]:
    return [
        (envelope, header, body, leaf_of(header, body))
        for envelope, header, body in zip(sent, map(encode_envelope, sent), _BODIES, strict=True)
    ]


def sealed(inner: Sequence[Message], sealer: Sealer) -> list[tuple[bytes, bytes]]:
    """Return the header and body of each message, sealed for the recipient's host."""
    return [sealer.seal(envelope, header, body, leaf, _READERS, 0.0) for envelope, header, body, leaf in inner]


def opener() -> Opener:
    """Return the opener of the recipient's host."""
    return Opener([_RECIPIENT_SEED])


def signer() -> Signer:
    return Signer(_FLEET_ID, _HOST, 1, _SEED)


def fleet() -> Fleet:
    key = HostKey(_HOST, 1, signer().public_key)
    return Fleet(_FLEET_ID, 1, WallMs(0), {_HOST: FleetHost(_HOST, (key,))}, frozenset(), bytes(32))


def signed_individually() -> list[tuple[bytes, bytes, bytes]]:
    """Return `(public key, signature, message)` for each sealed message, signed individually without a Merkle tree."""
    public_key, secret_key = crypto_sign_seed_keypair(_SEED)
    joined = [header + body for header, body in sealed(messages(envelopes()), Sealer())]
    return [(public_key, crypto_sign(message, secret_key)[:64], message) for message in joined]


def signed_batch() -> list[tuple[bytes, bytes, bytes, bytes]]:
    """Return `(header, body, signature, proof)` for each sealed message, signed as one batch."""
    outer = sealed(messages(envelopes()), Sealer())
    return [(*message, *signed) for message, signed in zip(outer, signer().sign(outer), strict=True)]


def publishes(sent: Sequence[Envelope], host_signer: Signer) -> list[RawPublish]:
    """Encode, seal and batch-sign the messages and add their header tables, as the publisher does."""
    # Imported lazily because it imports Trio, which would dominate the instruction count.
    from fleettrio.daemon.broker.port import CONTENT_TYPE, RawPublish

    outer = sealed(messages(sent), host_signer.sealer)
    signed = host_signer.sign(outer)
    return [
        RawPublish(
            number,
            "fleet.direct",
            envelope.to,
            True,
            True,
            3_660_000,
            CONTENT_TYPE,
            table_for(
                header,
                sig,
                proof,
                hints={
                    "fleet-id": host_signer.fleet_id,
                    "kind": envelope.kind,
                    "msgId": envelope.msg_id,
                    "traceId": envelope.trace_id,
                    "from": envelope.sender,
                    "to": envelope.to,
                },
            ),
            body,
        )
        for number, (envelope, (header, body), (sig, proof)) in enumerate(zip(sent, outer, signed, strict=True))
    ]


def delivered_bytes(published: bytes) -> bytes:
    """Convert published frames to delivered frames by replacing each method frame with Basic.Deliver."""
    frames, offset, tag = [], 0, 0
    while offset < len(published):
        end = offset + 8 + int.from_bytes(published[offset + 3 : offset + 7], "big")
        frame = published[offset:end]
        if frame[0] == 1:
            tag += 1
            names = b"".join(bytes((len(name),)) + name for name in (b"fleet.direct", RECIPIENT.encode()))
            method = struct.pack(">HH", 60, 60) + b"\6ctag-1" + struct.pack(">QB", tag, 0) + names
            frame = struct.pack(">BHI", 1, CHANNEL, len(method)) + method + b"\xce"
        frames.append(frame)
        offset = end
    return b"".join(frames)
