"""Generate the frozen test vectors of sealed messages from the specification, without importing fleettrio.

    python -m tests.support.vectors.make_sealed

Only add vectors. Other implementations are built against the existing ones, including their names.
"""

import json
import pathlib

from tests.support.vectors import sealed
from tests.support.vectors.make import (
    ALPHA,
    BETA,
    FLEET,
    NOW,
    canonical,
    gid,
    msg_id,
    public,
    send,
    sign,
    signed_bytes,
)

FILE = pathlib.Path(__file__).with_name("sealed-v1.json")
GAMMA = bytes(range(96, 128))
CONTENT_KEY, NONCE, BLIND = bytes(range(128, 160)), bytes(range(160, 184)), bytes(range(184, 200))
TEXT = b"check the parser\n"


def inner(**changes):
    return canonical(send(**{"opens": 1, "blind": BLIND} | changes))


def ephemeral(seed):
    return seed[::-1]


def entry(seed, content_key=CONTENT_KEY):
    return sealed.wrap(content_key, public(seed), ephemeral(seed))


def on_the_wire(outer, body, signer=ALPHA):
    wire_leaf = sealed.leaf(outer, body)
    return {
        "outer": outer,
        "sealedBody": body,
        "wireLeaf": wire_leaf,
        "sig": sign(signer, signed_bytes(FLEET, 1, wire_leaf)),
    }


def message(header=None, body=TEXT, readers=(BETA,), *, plain=None, entries=None, **outer_changes):
    """Seal and sign a message from alpha. Keyword arguments replace parts of it, and None removes an outer field."""
    header = header or inner()
    fields = sealed.outer_fields(header, body) | outer_changes
    outer = canonical({name: value for name, value in fields.items() if value is not None})
    plain = sealed.padded(header, body) if plain is None else plain
    entries = [*map(entry, readers)] if entries is None else entries
    return {
        "inner": header,
        "body": body,
        "innerLeaf": sealed.leaf(header, body),
        "plain": plain,
        "readers": [reader(seed) for seed in readers],
        "contentKey": CONTENT_KEY,
        "nonce": NONCE,
        **on_the_wire(outer, sealed.sealed_body(outer, plain, entries, CONTENT_KEY, NONCE)),
    }


def reader(seed):
    x25519_public, x25519_secret = sealed.x25519_keys(seed)
    return {
        "seed": seed,
        "publicKey": public(seed),
        "x25519PublicKey": x25519_public,
        "x25519SecretKey": x25519_secret,
        "ephemeralSecretKey": ephemeral(seed),
        "entry": entry(seed),
    }


def messages():
    gateway = {"from": gid(FLEET, "alpha", bytes(16)), "fromSalt": bytes(16), "to": "beta", "depth": None}
    receipt = canonical({"gid": send()["to"], "leaf": bytes(32), "at": NOW, "state": "confirmed"})
    room = 512 - 6 - len(inner())
    cases = {
        "SEND": message(),
        "SEND with hidden fields": message(
            inner(depth=7, when="turn", priority=9, claim="beta:issue-149", causal=canonical({"repo": "r"}), later=1)
        ),
        "ANSWER": message(inner(kind="ANSWER", re=msg_id(2), turnId="turn-1", expiresAt=NOW + 60_000)),
        "BROADCAST to three readers": message(
            inner(kind="BROADCAST", to="broadcast.all", expiresAt=NOW + 3_600_000), readers=(ALPHA, BETA, GAMMA)
        ),
        "INJECTED": message(inner(kind="INJECTED", re=msg_id(2), **gateway), receipt),
        "no padding": message(body=b"x" * room),
        "255 bytes of padding": message(body=b"x" * (room + 1)),
        "body that ends in zeros": message(body=b"x\0\0"),
        "stored by an earlier release": message(inner(opens=None, blind=None)),
    }
    return [{"name": name, **case} for name, case in cases.items()]


def flip(data, at):
    return data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]


def undecryptable():
    """Build validly signed messages that beta must refuse. Each differs from the valid SEND in one respect."""
    good = message()
    outer, body, plain = good["outer"], good["sealedBody"], good["plain"]
    other_sender = {"host": "beta", "from": gid(FLEET, "beta", bytes(16)), "fromSalt": bytes(16)}
    resigned = canonical(sealed.outer_fields(inner(), TEXT) | other_sender)
    cases = {
        "empty body": on_the_wire(outer, b""),
        "no entries": message(entries=[]),
        "more entries than bytes": on_the_wire(outer, b"\xff\xff" + body[2:]),
        "for another reader": message(readers=(GAMMA,)),
        "another reader's box": message(entries=[public(BETA)[:8] + entry(GAMMA)[8:]]),
        "another content key": message(entries=[entry(BETA, bytes(32))]),
        "damaged box": on_the_wire(outer, flip(body, 50)),
        "damaged nonce": on_the_wire(outer, flip(body, 90)),
        "damaged ciphertext": on_the_wire(outer, flip(body, 200)),
        "damaged tag": on_the_wire(outer, flip(body, len(body) - 1)),
        "ends in the nonce": on_the_wire(outer, body[:100]),
        "ends in the tag": on_the_wire(outer, body[:120]),
        "trailing byte": on_the_wire(outer, body + b"\0"),
        "another outer header": on_the_wire(message(later=1)["outer"], body),
        "signed again by another host": on_the_wire(resigned, body, BETA),
        "inner sender of another host": message(inner(**other_sender), host="alpha", **_sender()),
        "another inner recipient": message(inner(to=send()["from"]), to=send()["to"]),
        "another inner expiry": message(inner(expiresAt=NOW + 1), expiresAt=send()["expiresAt"]),
        "only the inner header has re": message(inner(re=msg_id(2)), re=None),
        "false sealed": message(sealed=bytes(32)),
        "empty plaintext": message(plain=b""),
        "inner header longer than the plaintext": message(plain=b"\xff\xff" + plain[2:]),
        "body longer than the plaintext": message(plain=plain[:2] + b"\xff" * 4 + plain[6:]),
        "inner header is not CBOR": message(plain=sealed.padded(b"\xff", TEXT), sealed=sealed.leaf(b"\xff", TEXT)),
        "sealed twice": message(inner(sealed=bytes(32))),
        "invalid inner header": message(inner(priority=10)),
        "inner header of a newer version": message(inner(v=2)),
    }
    wanted = ("outer", "sealedBody", "wireLeaf", "sig")
    return [{"name": name, "seed": BETA} | {key: case[key] for key in wanted} for name, case in cases.items()]


def _sender():
    return {name: send()[name] for name in ("from", "fromSalt")}


def text():
    vectors = {
        "format": "fleettrio sealed messages 1; bytes in hex; signed singly with the keys of fleetFile in wire-v1.json",
        "messages": messages(),
        "undecryptable": undecryptable(),
    }
    return json.dumps(vectors, indent=1, default=bytes.hex) + "\n"


if __name__ == "__main__":
    FILE.write_text(text())
