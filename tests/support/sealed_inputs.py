"""Hostile input for the opener, shared by its fuzz target and its property tests."""

import cbor2

from fleettrio.errors import Undecryptable
from fleettrio.wire.envelope import decode_envelope
from fleettrio.wire.sealing import Opener
from tests.support.vectors import sealed
from tests.support.vectors.make import BETA, canonical
from tests.support.vectors.make_sealed import CONTENT_KEY, NONCE, TEXT, entry, inner

INNER = inner()
PLAIN = sealed.padded(INNER, TEXT)
OUTER_FIELDS = sealed.outer_fields(INNER, TEXT)
OUTER = canonical(OUTER_FIELDS)
ENTRIES = [entry(BETA)]
BODY = sealed.sealed_body(OUTER, PLAIN, ENTRIES, CONTENT_KEY, NONCE)
_OPENER = Opener([BETA])


def check_body(body, outer=OUTER):
    """Open a sealed body, and return whether it was accepted. The reference must agree with what was accepted."""
    try:
        envelope, header, text = _OPENER.open(decode_envelope(outer), outer, body)
    except Undecryptable:
        return False
    assert (header, text) == sealed.decrypt(outer, body, CONTENT_KEY)
    visible, hidden = cbor2.loads(outer), cbor2.loads(header)
    assert visible["sealed"] == sealed.leaf(header, text)
    assert [visible.get(name) for name in sealed.COPIED] == [hidden.get(name) for name in sealed.COPIED]
    assert envelope == decode_envelope(canonical({"opens": 1} | hidden))
    return True


def check_plain(plain, outer=OUTER):
    """Open a correctly encrypted plaintext, as any member of the fleet can send."""
    return check_body(sealed.sealed_body(outer, plain, ENTRIES, CONTENT_KEY, NONCE), outer)


def check_inner(header):
    """Open a correctly encrypted inner header, under its true leaf."""
    return check_plain(sealed.padded(header, TEXT), canonical(OUTER_FIELDS | {"sealed": sealed.leaf(header, TEXT)}))
