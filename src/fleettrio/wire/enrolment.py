"""The request with which an invited host offers its key, and the owner's response.

The request has a MAC from the invitation's secret, so the broker cannot enrol a host. It is also signed with the
offered key, so another holder of the line cannot repeat it with a different password. The owner key signs the response.
Neither contains a secret.
"""

import hmac
from typing import Annotated

import msgspec
from nacl.bindings import crypto_sign, crypto_sign_seed_keypair

from fleettrio._accel import verify_many
from fleettrio.errors import ConfigError
from fleettrio.ids import Gid
from fleettrio.wire.envelope import MAX_KEY_GEN
from fleettrio.wire.fields import load, octets
from fleettrio.wire.plain import dump_plain

__all__ = (
    "JOIN_KEY",
    "JoinRequest",
    "JoinResponse",
    "read_request",
    "read_response",
    "sign_request",
    "sign_response",
)

JOIN_KEY = "fleet.join"
"""The routing key of requests on the control exchange."""

_REQUEST_CONTEXT, _RESPONSE_CONTEXT = b"fleettrio/1 join\0", b"fleettrio/1 joined\0"
_MAX_REQUEST, _MAX_RESPONSE = 2048, 2 * 1024 * 1024
_Token = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{16}\Z")]


class JoinRequest(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """A host's request to be added to the fleet."""

    invitation: _Token
    digest: bytes
    key: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
    gen: Annotated[int, msgspec.Meta(ge=1, le=MAX_KEY_GEN)]
    password_hash: Annotated[str, msgspec.Meta(pattern=r"^([A-Za-z0-9+/]{48})?\Z")]
    """The salted hash of the random password that the host chose for a managed broker."""
    nonce: _Token

    @property
    def reply_key(self) -> str:
        """The routing key of the response."""
        return f"{JOIN_KEY}.{self.nonce}"

    def has_mac(self, mac: bytes, mac_key: bytes) -> bool:
        return hmac.compare_digest(mac, _mac(self, mac_key))


class JoinResponse(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The fleet file that lists the new host, or the reason why the owner refused it."""

    nonce: str
    fleet_file: bytes = b""
    reason: str = ""
    detail: str = ""
    former_gids: tuple[Gid, ...] = ()
    """The agents of the machine that the host replaces. Only its own login may remove their queues."""


def sign_request(request: JoinRequest, seed: bytes, mac_key: bytes) -> bytes:
    return dump_plain({**_sign(request, _REQUEST_CONTEXT, seed), "mac": _mac(request, mac_key)})


def read_request(data: bytes) -> tuple[JoinRequest, bytes] | None:
    """Return a request and its MAC, which the caller must check, or None unless its own key signed it."""
    try:
        outer = load(data, "join request", _MAX_REQUEST)
        body, signature, mac = (octets(outer, name, "join request") for name in ("body", "sig", "mac"))
        request = _decode(body, JoinRequest)
    except ConfigError, msgspec.ValidationError:
        return None
    return (request, mac) if verify_many([(request.key, signature, _REQUEST_CONTEXT + body)]) == [True] else None


def sign_response(response: JoinResponse, owner_seed: bytes) -> bytes:
    return dump_plain(_sign(response, _RESPONSE_CONTEXT, owner_seed))


def read_response(data: bytes, owner: bytes, request: JoinRequest) -> JoinResponse | None:
    """Return the response, or None unless `owner` signed it for this request."""
    try:
        outer = load(data, "join response", _MAX_RESPONSE)
        body, signature = (octets(outer, name, "join response") for name in ("body", "sig"))
        if verify_many([(owner, signature, _RESPONSE_CONTEXT + body)]) != [True]:
            return None
        response = _decode(body, JoinResponse)
    except ConfigError, msgspec.ValidationError:
        return None
    return response if response.nonce == request.nonce else None


def _encode(body: msgspec.Struct) -> bytes:
    return dump_plain(msgspec.to_builtins(body, builtin_types=(bytes,)))


def _decode[Body: (JoinRequest, JoinResponse)](data: bytes, kind: type[Body]) -> Body:
    return msgspec.convert(load(data, kind.__name__, _MAX_RESPONSE), kind, builtin_types=(bytes,))


def _sign(body: msgspec.Struct, context: bytes, seed: bytes) -> dict[str, bytes]:
    data = _encode(body)
    return {"body": data, "sig": crypto_sign(context + data, crypto_sign_seed_keypair(seed)[1])[:64]}


def _mac(request: JoinRequest, mac_key: bytes) -> bytes:
    return hmac.digest(mac_key, _encode(request), "sha256")
