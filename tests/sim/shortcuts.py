"""Avoid work whose result is already known. A run is identical with and without these shortcuts."""

import contextlib
import functools
from unittest import mock

import trio

from fleettrio._accel import verify_many
from fleettrio.wire import fleetfile, parsed, signing
from fleettrio.wire.records import Body, OpenBody
from fleettrio.wire.relay import Hop

_SIGNATURE_BYTES = 64
_SEED_BYTES = 32


@contextlib.contextmanager
def shortcuts():
    """Apply the shortcuts for one run."""
    signatures = _Signatures()
    with (
        mock.patch.object(signing, "crypto_sign", signatures.sign),
        mock.patch.object(signing, "verify_many", signatures.verify_many),
        mock.patch.object(parsed, "decode_envelope", functools.cache(parsed.decode_envelope)),
        mock.patch.object(Body, "from_bytes", classmethod(_decode_once(Body.from_bytes.__func__))),
        mock.patch.object(Hop, "to_bytes", functools.cache(Hop.to_bytes)),
        mock.patch.object(fleetfile, "verify_many", signatures.verify_many),
        mock.patch.object(trio.lowlevel, "cancel_shielded_checkpoint", _continue),
        mock.patch("os.fsync"),
    ):
        yield


class _Signatures:
    """Remembers the key and text of each signature, so that only other combinations need to be verified."""

    def __init__(self):
        self._sign = signing.crypto_sign
        self._verify = functools.cache(lambda item: verify_many([item])[0])
        self._valid = set()

    def sign(self, text, secret_key):
        signed = self._sign(text, secret_key)
        public_key = secret_key[_SEED_BYTES:]
        self._valid.add((public_key, signed[:_SIGNATURE_BYTES], text))
        return signed

    def verify_many(self, items):
        return [item in self._valid or self._verify(item) for item in items]


def _decode_once(decode):
    """Let all recipients share a decoded body, unless it has mutable values."""
    cached = functools.cache(decode)
    return lambda cls, data: decode(cls, data) if issubclass(cls, OpenBody) else cached(cls, data)


async def _continue():
    """Skip Trio's scheduler, which has only one task."""
