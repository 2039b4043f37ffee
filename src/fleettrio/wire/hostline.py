"""The host line: a self-signed line of text with which a new host offers its key to a fleet's owner.

The signature proves possession of the key, not identity, so operators also compare fingerprint phrases
(`fleettrio.wire.fingerprint`). Every field is validated before use, and an invalid line raises `ConfigError`.
"""

import base64
import contextlib
import itertools
import re
from typing import Any

from nacl.bindings import crypto_sign, crypto_sign_seed_keypair

from fleettrio._accel import verify_many
from fleettrio.errors import ConfigError
from fleettrio.ids import HostId
from fleettrio.wire.fields import fail, load, number, octets, text
from fleettrio.wire.fleet import HostKey
from fleettrio.wire.gids import is_name
from fleettrio.wire.plain import dump_plain

__all__ = ("host_line", "read_host_line")

_MAX_LINE = 1024
_LINE_PREFIX = "ft-host-1:"
_HOST_CONTEXT = b"fleettrio/1 host\0"
_HINT = "copy the whole line that `fleettrio init` prints on the new host, and put it in single quotes"
_START = re.compile("[^A-Za-z0-9_-]*".join(_LINE_PREFIX), re.IGNORECASE)
_DASHES = str.maketrans({"‐": "-", "‑": "-", "–": "--", "—": "--"})
"""Reverses the automatic corrections of mail and chat programs."""


def host_line(host: HostId | str, gen: int, seed: bytes) -> str:
    """Create the host line for the key derived from `seed`, signed with that key."""
    key, secret = crypto_sign_seed_keypair(seed)
    body = dump_plain({"host": host, "key": key, "gen": gen})
    signature = crypto_sign(_HOST_CONTEXT + body, secret)[:64]
    line = dump_plain({"host": host, "key": key, "gen": gen, "sig": signature})
    return _LINE_PREFIX + base64.urlsafe_b64encode(line).decode().rstrip("=")


def read_host_line(line: str) -> HostKey:
    """Verify a host line and return its key. Raises `ConfigError` if the line or its signature is invalid.

    The line may be wrapped, quoted or surrounded by other text.
    """
    fields = _decode(line)
    host, gen = text(fields, "host", "host line"), number(fields, "gen", "host line", least=1)
    key, signature = octets(fields, "key", "host line", 32), octets(fields, "sig", "host line", 64)
    if not is_name(host):
        fail(f"host line: {host!a} is not a valid host id")
    body = dump_plain({"host": host, "key": key, "gen": gen})
    if verify_many([(key, signature, _HOST_CONTEXT + body)]) != [True]:
        fail("host line: the signature is invalid", _HINT)
    return HostKey(HostId(host), gen, key)


def _decode(pasted: str) -> dict[str, Any]:
    """Join the runs of base64url characters after the prefix until they form a CBOR map."""
    _, *lines = _START.split(pasted.translate(_DASHES))
    if not lines:
        fail(f"host line: must begin with {_LINE_PREFIX}", _HINT)
    if len(lines) > 1:
        fail("host line: the text has more than one", "add one host at a time")
    data = b""
    for encoded in itertools.accumulate(re.findall("[A-Za-z0-9_-]+", lines[0][: 4 * _MAX_LINE])):
        usable = encoded[:-1] if len(encoded) % 4 == 1 else encoded
        data = base64.urlsafe_b64decode(usable + "==")
        with contextlib.suppress(ConfigError):
            return load(data, "host line", _MAX_LINE)
    name = data.partition(dump_plain("host"))[2]  # the last field; the low bits of its first byte are its length
    is_short = not name or len(name) <= name[0] & 0x1F
    raise ConfigError(["host line: incomplete" if is_short else "host line: damaged or incomplete"], hint=_HINT)
