"""The invitation: a line of text with which a new host finds, verifies and joins a fleet.

The line is `ft-invite-1:` and the base32 of a two-byte length, a CBOR map and a checksum. It has only letters and
digits after the prefix, which mail and chat programs leave alone. The length identifies a truncated line.
"""

import hashlib
import re

import msgspec

from fleettrio.errors import EXPIRED, FAILED, NO_BROKER, UNKNOWN, ConfigError, FleetTrioError
from fleettrio.ids import FleetId, HostId, WallMs
from fleettrio.wire.base32 import from_base32, to_base32
from fleettrio.wire.fields import load
from fleettrio.wire.gids import is_fleet_id, is_name
from fleettrio.wire.plain import dump_plain

__all__ = ("INVITATION_LIFE_MS", "MAX_PASTE", "Invitation", "JoinRefused", "read_invitation")

INVITATION_LIFE_MS = 15 * 60 * 1000
MAX_INVITATION = 16 * 1024
"""The limit of the encoded fields, in bytes."""
MAX_PASTE = 8 * MAX_INVITATION
"""The limit of the text in which a line is looked for, in characters."""

_PREFIX = "ft-invite-1:"
_START = re.compile(r"[\W_]*".join("ftinvite1") + r"[\s>=]*:", re.IGNORECASE)
_CHECKSUM_SIZE = 8
_COPY_AGAIN = "copy the whole line that `fleettrio invite` printed, and put it in single quotes"
_EXIT_CODES = {"expired": EXPIRED, "no-answer": UNKNOWN, "owner-offline": NO_BROKER, "broker-unreachable": NO_BROKER}


class JoinRefused(FleetTrioError):
    """A host cannot join with this invitation. `reason` is the reason code."""

    def __init__(self, reason: str, message: str, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.reason = reason
        self.exit_code = _EXIT_CODES.get(reason, FAILED)


class Invitation(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True):
    """The contents of an invitation."""

    fleet_id: FleetId
    host: HostId
    owner: bytes
    """The owner's public key."""
    secret: bytes
    expires_at: WallMs
    uris: tuple[str, ...]
    ca: tuple[bytes, ...] = ()
    """The DER certificates that verify the broker. If there are none, the system's are used."""
    user: str = ""
    """The new host's login on an external broker. Empty for a managed broker, where the owner creates one."""
    password: str = ""
    allow_plaintext: bool = False
    quorum: bool = False
    new_gen: int = 0
    """If the host's keys are to be replaced, the generation of the key that it must create."""

    @property
    def id(self) -> str:
        """The public name under which the owner keeps this invitation."""
        return self._derive(b"id").hex()[:16]

    @property
    def mac_key(self) -> bytes:
        """The key that authenticates a join request. The broker cannot compute it from `temporary_login`."""
        return self._derive(b"request")

    @property
    def temporary_login(self) -> tuple[str, str]:
        """The user and password with which the new host sends its request to a managed broker."""
        return f"invitation.{self.id}", self._derive(b"login").hex()

    @property
    def digest(self) -> bytes:
        """A hash of all fields, by which the owner detects an altered invitation."""
        return self._derive(b"digest", self._encode())

    @property
    def command(self) -> str:
        """The owner's command for another invitation of the same kind."""
        return f"fleettrio invite {self.host}" + (" --replace" if self.new_gen else "")

    def line(self) -> str:
        """Return the line to hand over. Raises `ConfigError` if the fields exceed `MAX_INVITATION`."""
        body = self._encode()
        if len(body) > MAX_INVITATION:
            raise ConfigError(
                [f"the invitation would have {len(body)} bytes, and the limit is {MAX_INVITATION}"],
                hint="keep only the certificate of the broker's CA in broker.ca_file",
            )
        data = len(body).to_bytes(2, "big") + body
        return _PREFIX + to_base32(data + _checksum(data))

    def _encode(self) -> bytes:
        return dump_plain(msgspec.to_builtins(self, builtin_types=(bytes,)))

    def _derive(self, purpose: bytes, data: bytes = b"") -> bytes:
        return hashlib.blake2b(
            b"fleettrio/1 invite " + purpose + b"\0" + data, key=self.secret, digest_size=32
        ).digest()


def read_invitation(pasted: str) -> Invitation:
    """Decode a line, which may be wrapped, quoted or surrounded by other text. Raises `JoinRefused`."""
    _, *lines = _START.split(pasted[:MAX_PASTE])
    if len(lines) != 1:
        problem = "the text has more than one invitation" if lines else f"an invitation begins with {_PREFIX}"
        raise JoinRefused("not-an-invitation", problem, _COPY_AGAIN)
    text = re.sub("[^a-z0-9]", "", lines[0].lower())
    size = int.from_bytes(_from_text(text[:8].ljust(8, "a"))[:2], "big")
    length = len(to_base32(bytes(2 + size + _CHECKSUM_SIZE)))
    if size <= MAX_INVITATION and len(text) < length:
        raise JoinRefused("truncated", "the invitation is incomplete: part of the line is missing", _COPY_AGAIN)
    data = _from_text(text[:length])
    signed = data[:-_CHECKSUM_SIZE]
    if to_base32(signed + _checksum(signed)) != text[:length]:
        raise _altered()
    try:
        found = msgspec.convert(load(signed[2:], "invitation", MAX_INVITATION), Invitation, builtin_types=(bytes,))
    except ConfigError, msgspec.ValidationError:
        raise _altered() from None
    if not (is_fleet_id(found.fleet_id) and is_name(found.host) and len(found.owner) == len(found.secret) == 32):
        raise _altered()
    return found


def _altered() -> JoinRefused:
    return JoinRefused("altered", "the invitation was altered or damaged", _COPY_AGAIN)


def _checksum(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=_CHECKSUM_SIZE).digest()


def _from_text(text: str) -> bytes:
    try:
        return from_base32(text)
    except ValueError:
        raise _altered() from None
