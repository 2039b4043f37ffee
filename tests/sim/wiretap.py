"""Check what the brokers of a run could read. Sealed messages are opened with the reference implementation.

Invariants, given that every simulated host decrypts:
E1. No message text is visible, and the kinds that carry text or claim keys are sealed.
E2. A leaf cannot be reproduced from a guess of the text and the header fields, even with other messages' blinds.
E3. A revoked key opens no broadcast that was written after its sender had applied the revocation.
E4. A retry, which is sealed afresh, is never refused as a conflict, even if its sender ignores that refusal.
E6. The names, contents and hashes of attached files are not visible.
"""

import functools
import re
from collections import defaultdict

import cbor2
from nacl.bindings import crypto_sign_seed_keypair

from tests.support.vectors import sealed

TEXT = re.compile(rb"[#?!][\d.]+ (?:[A-Z]+ )?(?:of|by) \w+@[a-z]+")
"""Matches the texts of the workload."""
FILE_TEXT = b"attached-"
"""Occurs in the name and in every full chunk of each attached file."""
TRANSFER_KINDS = ("CHUNK", "WANT", "NO_FILES")
ALWAYS_SEALED = (*sealed.MESSAGE_KINDS, *TRANSFER_KINDS, "INJECTED", "RPC", "TRACED", "STEER", "STEERED")


class Wiretap:
    """Checks each message that a host publishes."""

    def __init__(self, world):
        self._world = world
        self.violations = []
        self.digests = set()
        """The hashes of the attached files."""
        self.chunks = defaultdict(dict)
        """For each sending host, hash and index, when each copy of that chunk was first seen, by its id."""
        self.revoked_keys = lambda *_: ()
        """Given a host and a time, returns the public keys whose revocation it had applied by then."""
        self._seeds = {}
        """The seeds by the first bytes of their public keys."""
        self._content_keys = {}
        """The content keys by the entries that wrap them."""
        self._wire_leaves = set()
        self._blinds = {}
        """The first message that had each blind."""

    def learn(self, seed):
        self._seeds[_public_key(seed)[:8]] = seed

    def observe(self, message):
        """Check a message, and return its kind."""
        header = message.headers.get("fleet", b"\xa0")
        outer = cbor2.loads(header)
        name = f"a {outer.get('kind')} from {outer.get('host')}"
        visible = b"\0".join(
            (message.body, *map(str.encode, message.headers), *map(_as_bytes, message.headers.values()))
        )
        if FILE_TEXT in visible or any(digest in visible for digest in self.digests):
            self.violations.append(f"E6 {name} shows an attached file")
        elif (b" of " in visible or b" by " in visible) and (found := TEXT.search(visible)):
            self.violations.append(f"E1 {name} shows {found[0].decode()}")
        elif "sealed" in outer:
            self._check_sealed(name, outer, header, message.body)
        elif outer.get("kind") in ALWAYS_SEALED:
            self.violations.append(f"E1 {name} is not sealed")
        elif b"refused: conflict" in message.body and any(leaf in message.body for leaf in self._wire_leaves):
            self._check_conflict(name, message.body)
        return outer.get("kind")

    def _check_conflict(self, name, body):
        """Allow only the refusal of a delayed copy of a pool task, which has since returned to the same member."""
        replaced = (msg_id for (msg_id, _), leaves in self._world.history.hand_outs.items() if len(leaves) > 1)
        if not any(msg_id.encode() in body for msg_id in replaced):
            self.violations.append(f"E4 {name} refuses a genuine message as a conflict")

    def _check_sealed(self, name, outer, header, body):
        self._wire_leaves.add(sealed.leaf(header, body))
        keys = [self._unwrap(entry) for entry in sealed.split(body)[0]]
        if not keys:  # its recipient has just been removed from the fleet
            return
        inner, text = sealed.decrypt(header, body, keys[0])
        if outer["kind"] == "CHUNK":
            copies = self.chunks[outer["host"], text[:32], int.from_bytes(text[40:44], "big")]
            copies.setdefault(outer["msgId"], self._world.now)
        guess = cbor2.loads(inner)
        blind = guess.pop("blind", None)
        if sealed.leaf(cbor2.dumps(guess, canonical=True), text) == outer["sealed"]:
            self.violations.append(f"E2 the leaf of {name} confirms a guess of its text")
        elif self._blinds.setdefault(blind, outer["msgId"]) != outer["msgId"] or blind in header + body:
            self.violations.append(f"E2 the blind of {name} is known from elsewhere")
        if outer["kind"] == "BROADCAST":
            revoked = {key[:8] for key in self.revoked_keys(outer["host"], outer["ts"])}
            if any(key == keys[0] and entry[:8] in revoked for entry, key in self._content_keys.items()):
                self.violations.append(f"E3 a revoked key opens {name}")

    def _unwrap(self, entry):
        if entry not in self._content_keys:
            self._content_keys[entry] = sealed.unwrap(entry, self._seeds[entry[:8]])
        return self._content_keys[entry]


def _as_bytes(value):
    return value if isinstance(value, bytes) else repr(value).encode()


@functools.cache
def _public_key(seed):
    return crypto_sign_seed_keypair(seed)[0]
