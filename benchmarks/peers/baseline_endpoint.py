"""The guarantees of the baseline peer, independent of the network: encryption, signatures, storage and receipts.

A sender encrypts, signs and commits each message before it is published. A receiver verifies, decrypts, deduplicates
and commits it before the application sees it. It then commits the outcome and returns an encrypted and signed receipt,
which the sender commits. Both sides store the body, and one commit and one receipt cover a whole batch.
"""

import hashlib
import pathlib
import sqlite3
import time
from collections.abc import Callable, Iterable
from typing import NamedTuple

import msgspec
import nacl.exceptions
import nacl.public
import nacl.secret
import nacl.signing

LIFETIME_S = 600
_MESSAGE, _RECEIPT = "message", "receipt"
# The settings are those of fleettrio's store. The partial indexes list the work that a restart would have to resume.
_SCHEMA = """
PRAGMA page_size = 8192;
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
PRAGMA fullfsync = ON;
PRAGMA wal_autocheckpoint = 2048;
CREATE TABLE IF NOT EXISTS outbox(id BLOB PRIMARY KEY, header, digest, signature, done) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS sent(id, body);
CREATE TABLE IF NOT EXISTS inbox(id BLOB PRIMARY KEY, content, done) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS content(id INTEGER PRIMARY KEY, header, signature, body);
CREATE INDEX IF NOT EXISTS outbox_open ON outbox(id) WHERE NOT done;
CREATE INDEX IF NOT EXISTS inbox_open ON inbox(id) WHERE NOT done;
"""
# A long-running process reuses its write-ahead log, but a new one would have to grow it, which makes each fsync slower.
# So write a full log before the round: a small cache spills the pages, and the last statement syncs them.
_WARM_UP = """
PRAGMA cache_size = 16;
BEGIN;
CREATE TABLE padding AS SELECT zeroblob(2100 * 8192);
ROLLBACK;
PRAGMA cache_size = -16384;
PRAGMA user_version = 1;
"""
_encode = msgspec.msgpack.Encoder().encode
_decode_header = msgspec.msgpack.Decoder(tuple[str, bytes, str, str, float]).decode
_decode_receipt = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]]).decode


class Envelope(NamedTuple):
    header: bytes
    signature: bytes
    body: bytes


def signing_key(name: str) -> nacl.signing.SigningKey:
    """Derive an endpoint's key from its name, which is secure enough for a benchmark only."""
    return nacl.signing.SigningKey(hashlib.blake2b(name.encode(), digest_size=32).digest())


class Endpoint:
    """One side of a link. Call `receive` and `send` as needed, then `commit` before publishing or acknowledging."""

    def __init__(self, store: pathlib.Path, name: str, other: str) -> None:
        self.name, self.other = name, other
        self.sent = self.delivered = self.receipted = self.rejected = 0
        self.db = sqlite3.connect(store)
        self.db.executescript(_SCHEMA + _WARM_UP)
        (self._last_content,) = self.db.execute("SELECT coalesce(max(id), 0) FROM content").fetchone()
        self._key, self._other_key = signing_key(name), signing_key(other).verify_key
        # One key agreement per link. `Box` itself would take three times as long as `Aead` for a large body.
        box = nacl.public.Box(self._key.to_curve25519_private_key(), self._other_key.to_curve25519_public_key())
        self._cipher = nacl.secret.Aead(box.shared_key())
        self._serial = 0
        self._outgoing: list[tuple[bytes, bytes, Envelope]] = []
        self._bodies: list[bytes] = []
        self._to_receipt: list[tuple[bytes, bytes]] = []

    @property
    def uncommitted(self) -> int:
        """The number of messages sent since the last commit."""
        return len(self._outgoing)

    def send(self, body: bytes) -> None:
        self._outgoing.append(self._seal(_MESSAGE, body))
        self._bodies.append(body)
        self.sent += 1

    def receive(self, envelopes: Iterable[Envelope], deliver: Callable[[bytes], None]) -> None:
        """Apply receipts, and call `deliver` with the body of each new message once the batch is on disk."""
        new: list[tuple[bytes, bytes]] = []
        for header, signature, encrypted in envelopes:
            digest = _digest(header, encrypted)
            try:
                self._other_key.verify(digest, signature)
                body = self._cipher.decrypt(encrypted, header)
            except nacl.exceptions.CryptoError:
                self.rejected += 1
                continue
            kind, key, _, recipient, expires = _decode_header(header)
            if recipient != self.name or expires < time.time():
                self.rejected += 1
            elif kind == _RECEIPT:
                update = "UPDATE outbox SET done = 1 WHERE id = ? AND digest = ? AND NOT done"
                self.receipted += self.db.executemany(update, _decode_receipt(body)).rowcount
            else:
                self._to_receipt.append((key, digest))  # also for a duplicate, whose first receipt may be lost
                content = self._last_content + 1
                if self.db.execute("INSERT OR IGNORE INTO inbox VALUES (?, ?, 0)", (key, content)).rowcount:
                    self.db.execute("INSERT INTO content VALUES (?, ?, ?, ?)", (content, header, signature, body))
                    self._last_content = content
                    new.append((key, body))
        if new:
            self.db.commit()
            for _, body in new:
                deliver(body)
            self.db.executemany("UPDATE inbox SET done = 1 WHERE id = ?", [(key,) for key, _ in new])
            self.delivered += len(new)

    def commit(self) -> list[Envelope]:
        """Commit all sends and outcomes together, and return the messages and the receipt to publish."""
        outgoing, bodies, self._outgoing, self._bodies = self._outgoing, self._bodies, [], []
        if outgoing:
            rows = [(key, envelope.header, digest, envelope.signature) for key, digest, envelope in outgoing]
            self.db.executemany("INSERT INTO outbox VALUES (?, ?, ?, ?, 0)", rows)
            self.db.executemany("INSERT INTO sent VALUES (?, ?)", zip((row[0] for row in rows), bodies, strict=True))
        self.db.commit()
        if self._to_receipt:
            outgoing.append(self._seal(_RECEIPT, _encode(self._to_receipt)))
            self._to_receipt = []
        return [envelope for _, _, envelope in outgoing]

    def _seal(self, kind: str, body: bytes) -> tuple[bytes, bytes, Envelope]:
        """Return a new id, the digest and the signed envelope. Ids ascend, so inserts append to the indexes."""
        self._serial += 1
        key = time.time_ns().to_bytes(8) + self._serial.to_bytes(8)
        header = _encode((kind, key, self.name, self.other, time.time() + LIFETIME_S))
        encrypted = self._cipher.encrypt(body, header)
        digest = _digest(header, encrypted)
        return key, digest, Envelope(header, self._key.sign(digest).signature, encrypted)


def _digest(header: bytes, body: bytes) -> bytes:
    state = hashlib.blake2b(len(header).to_bytes(4) + header, digest_size=32)
    state.update(body)
    return state.digest()
