"""Microbenchmark cases for the operations that every message goes through.

`CASES` take the implementation (compiled or pure Python) as an argument, so one process can measure both. `PIPELINES`
handle whole messages and use the implementation that this process selected at import.

`python -m fleettrio.bench.cases CASE` prints the CPU seconds per item. Dependencies of individual cases are imported
lazily, because imports are slow under the gate's Valgrind.
"""

import hashlib
import sys
from collections import OrderedDict
from collections.abc import Callable, Mapping
from types import ModuleType
from typing import NamedTuple

from fleettrio import _accel
from fleettrio.bench import sample_data
from fleettrio.bench.sample_data import BATCH, CHANNEL, FRAME_MAX, NOW
from fleettrio.bench.samples import cpu_per_item
from fleettrio.ids import Tag
from fleettrio.wire.envelope import decode_envelope, encode_envelope
from fleettrio.wire.headers import MAX_TABLE
from fleettrio.wire.sealing import Sealer
from fleettrio.wire.signing import Parsed, VerifiedEnvelope, Verifier, parse_many

_LARGE_ID_COUNT = 1_000_000
"""As many message ids as a large host keeps."""


class Case(NamedTuple):
    """A repeatable operation: `run(n)` processes `n * items` items."""

    run: Callable[[int], object]
    items: int = 1


def cost(case: Case) -> float:
    """Measure the CPU seconds per item."""
    return cpu_per_item(case.run) / case.items


def _repeated(once: Callable[[], object], items: int = BATCH) -> Case:
    once()  # Warm up, so that one-off costs such as imports are not measured.

    def run(count: int) -> None:
        for _ in range(count):
            once()

    return Case(run, items)


# --- primitives, compiled or pure


def _headers() -> list[bytes]:
    return [encode_envelope(envelope) for envelope in sample_data.envelopes()]


def _encode(implementation: ModuleType) -> Case:
    fields = [_accel.decode_header(header) for header in _headers()]
    encode = implementation.encode_header
    return _repeated(lambda: [encode(each) for each in fields])


def _decode(implementation: ModuleType) -> Case:
    headers, decode = _headers(), implementation.decode_header
    return _repeated(lambda: [decode(header) for header in headers])


def _verify(implementation: ModuleType) -> Case:
    """Verify one host's signed batch: hash the leaves, follow the proofs to the root and check one signature."""
    batch, signer = sample_data.signed_batch(), sample_data.signer()
    messages = [(header, body, proof) for header, body, _, proof in batch]
    signature = batch[0][2]

    def once() -> None:
        roots = implementation.roots_of(messages)
        signed = b"\0".join((b"fleettrio/1 root", signer.fleet_id.encode(), BATCH.to_bytes(2, "big") + roots[0][1]))
        assert implementation.verify_many([(signer.public_key, signature, signed)]) == [True]
        assert all(found[1:] == roots[0][1:] for found in roots)

    return _repeated(once)


def _verify_one(implementation: ModuleType) -> Case:
    [(key, _, message)] = sample_data.signed_individually()[:1]
    sig = sample_data.signer().sign([(message, b"")])[0][0]
    fleet_id = sample_data.signer().fleet_id.encode()

    def once() -> None:
        [(_, root, count)] = implementation.roots_of([(message, b"", b"")])
        signed = b"\0".join((b"fleettrio/1 root", fleet_id, count.to_bytes(2, "big") + root))
        assert implementation.verify_many([(key, sig, signed)]) == [True]

    return _repeated(once, 1)


def seen_ids(implementation: ModuleType, count: int = _LARGE_ID_COUNT) -> Case:
    """Add new ids in batches, then add them all again as duplicates."""
    batches = _id_batches(count)

    def once() -> None:
        seen = implementation.SeenSet(count)
        assert all(all(seen.add_many(batch)) for batch in batches)
        assert not any(any(seen.add_many(batch)) for batch in batches)

    return _repeated(once, 2 * count)


def _publish(implementation: ModuleType) -> Case:
    sent = sample_data.publishes(sample_data.envelopes(), sample_data.signer())
    return _repeated(lambda: implementation.encode_publishes(CHANNEL, FRAME_MAX, MAX_TABLE, sent))


def _read(implementation: ModuleType) -> Case:
    data = _delivered()

    def once() -> None:
        reader = implementation.FrameReader(FRAME_MAX)
        reader.take(CHANNEL)
        assert len(reader.feed(data)) == BATCH

    return _repeated(once)


CASES: Mapping[str, Callable[[ModuleType], Case]] = {
    "encode": _encode,
    "decode": _decode,
    "verify": _verify,
    "verify-one": _verify_one,
    "seen": seen_ids,
    "publish": _publish,
    "read": _read,
}


# --- the same work in other libraries


def _encode_cbor2() -> Case:
    import cbor2

    fields = [_accel.decode_header(header) for header in _headers()]
    return _repeated(lambda: [cbor2.dumps(each, canonical=True) for each in fields])


def _decode_cbor2() -> Case:
    import cbor2

    headers = _headers()

    def decode(header: bytes) -> object:
        fields = cbor2.loads(header)
        if cbor2.dumps(fields, canonical=True) != header:
            raise ValueError("not canonical")
        return fields

    return _repeated(lambda: [decode(header) for header in headers])


def _verify_pynacl(count: int = BATCH) -> Case:
    from nacl.signing import VerifyKey

    items = [
        (VerifyKey(key), signature, message) for key, signature, message in sample_data.signed_individually()[:count]
    ]
    return _repeated(lambda: [key.verify(message, signature) for key, signature, message in items], count)


def _seen_ordered() -> Case:
    batches = _id_batches(_LARGE_ID_COUNT)

    def once() -> None:
        seen: OrderedDict[bytes, None] = OrderedDict()
        for batch in batches:
            for key in batch:
                if key not in seen:
                    if len(seen) == _LARGE_ID_COUNT:
                        seen.popitem(last=False)
                    seen[key] = None
        assert all(key in seen for batch in batches for key in batch)

    return _repeated(once, 2 * _LARGE_ID_COUNT)


PEERS: Mapping[str, Callable[[], Case]] = {
    "encode": _encode_cbor2,
    "decode": _decode_cbor2,
    "verify": _verify_pynacl,
    "verify-one": lambda: _verify_pynacl(1),
    "seen": _seen_ordered,
}


def _id_batches(count: int) -> list[list[bytes]]:
    ids = [hashlib.blake2b(number.to_bytes(4, "big"), digest_size=16).digest() for number in range(count)]
    return [ids[at : at + BATCH] for at in range(0, count, BATCH)]


# --- whole-message pipelines


def _send() -> Case:
    """Turn envelopes into wire bytes: encode, seal, sign, build the header tables and frame."""
    sent, signer = sample_data.envelopes(), sample_data.signer()

    def once() -> None:
        data, skipped = _accel.encode_publishes(CHANNEL, FRAME_MAX, MAX_TABLE, sample_data.publishes(sent, signer))
        assert data
        assert not skipped

    return _repeated(once)


def _receive() -> Case:
    """Turn wire bytes into verified, opened envelopes.

    Each batch gets a new verifier, so no signature is cached. The content key is, because it lasts for minutes.
    """
    from fleettrio.daemon.broker.port import RawDelivery

    data, fleet, queue, opener = _delivered(), sample_data.fleet(), sample_data.Queue(), sample_data.opener()

    def once() -> None:
        reader = _accel.FrameReader(FRAME_MAX)
        reader.take(CHANNEL)
        raw = [
            RawDelivery(
                Tag(1, 1, found.delivery_tag),
                "inbox",
                found.exchange,
                found.routing_key,
                found.redelivered,
                found.headers,
                found.body,
            )
            for found in reader.feed(data)
            if isinstance(found, _accel.Delivered)
        ]
        read = parse_many([(each.headers, each.body) for each in raw], body_limit=1 << 20)
        parsed = [each for each in read if isinstance(each, Parsed)]
        verified = Verifier(fleet, opener).judge(parsed, [queue] * BATCH, [None] * BATCH, NOW)
        assert all(isinstance(each, VerifiedEnvelope) for each in verified)

    return _repeated(once)


def _seal() -> Case:
    inner, sealer = sample_data.messages(sample_data.envelopes()), Sealer()
    return _repeated(lambda: sample_data.sealed(inner, sealer))


def _open() -> Case:
    sealed, opener = sample_data.sealed(sample_data.messages(sample_data.envelopes()), Sealer()), sample_data.opener()
    outer = [(decode_envelope(header), header, body) for header, body in sealed]
    return _repeated(lambda: [opener.open(envelope, header, body) for envelope, header, body in outer])


def _envelope_out() -> Case:
    sent = sample_data.envelopes()
    return _repeated(lambda: [encode_envelope(envelope) for envelope in sent])


def _envelope_in() -> Case:
    headers = _headers()
    return _repeated(lambda: [decode_envelope(header) for header in headers])


PIPELINES: Mapping[str, Callable[[], Case]] = {
    "send": _send,
    "receive": _receive,
    "seal": _seal,
    "open": _open,
    "envelope-out": _envelope_out,
    "envelope-in": _envelope_in,
}


def _delivered() -> bytes:
    sent = sample_data.publishes(sample_data.envelopes(), sample_data.signer())
    return sample_data.delivered_bytes(_accel.encode_publishes(CHANNEL, FRAME_MAX, MAX_TABLE, sent)[0])


def build_case(name: str) -> Case:
    """Build the named case with this process's implementation."""
    return PIPELINES[name]() if name in PIPELINES else CASES[name](_accel)


if __name__ == "__main__":
    print(cost(build_case(sys.argv[1])))
