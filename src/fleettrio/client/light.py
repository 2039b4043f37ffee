"""A client for the methods that `cli.quick` calls, which uses only the C half of the standard `json` package.

Importing msgspec and `schema` takes several times as long as a whole `send`. This client imports them only for a
response that it does not recognise exactly, such as an error or a result from a daemon of another release. Its results
are therefore either records or structs, which have the same attributes.
"""

from __future__ import annotations

from _json import encode_basestring, make_scanner
from binascii import a2b_base64, b2a_base64

from fleettrio.client.link import BaseCodec, Link

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

__all__ = ("NESTED", "RESULTS", "LightClient", "Record", "encode")

RESULTS = {
    "hello": "host version caller gid is_person caller_problem pid is_nobody broker",
    "send": "trace_id messages",
    "reply": "trace_id messages",
    "wait": "done messages answers cursor questions stored finished",
    "pull": "messages cursor failed notes",
    "confirm": "detail",
}
"""The fields of each method's result, in order. A test compares them with `schema`."""
NESTED = {
    "MessageView": "msg_id short kind direction sender recipient gid state reason detail sentence trace_id ts "
    "expires_at at via size re answered_by exit_code stale to is_head late host sender_gid preview bridge pool "
    "claim encrypted encryption_warning files waits_for progress erased wait_reason",
    "InboxMessage": "msg_id short kind sender gid trace_id ts re intent auto repeat wants_reply stale body text framed "
    "sender_gid expires_at depth files foreign_operator",
    "FileView": "name size sha256 original",
}
"""The fields of the structs within those results."""
_SHAPES = {"id result jsonrpc", *RESULTS.values(), *NESTED.values()}


class Record:
    """A decoded JSON object that stands in for the struct with the same fields."""

    def __init__(self, fields: dict[str, Any]) -> None:
        if " ".join(fields) not in _SHAPES:
            raise ValueError("unknown fields")
        if "body" in fields:
            fields["body"] = a2b_base64(fields["body"], strict_mode=True)
        self.__dict__ = fields


class _ScannerSettings:
    strict, object_hook, object_pairs_hook = True, Record, None
    parse_int, parse_float, parse_constant = int, float, float


class _LightCodec(BaseCodec):
    def _encode(self, request: dict[str, Any]) -> bytes:
        return encode(request)

    def _decode(self, line: bytearray, request_id: int, method: str) -> Any:
        try:
            response, _ = make_scanner(_ScannerSettings)(line.decode(), 0)  # type: ignore[arg-type]
            if response.id == request_id and " ".join(vars(response.result)) == RESULTS.get(method):
                return response.result
        except (ValueError, TypeError, AttributeError, StopIteration, SystemError):
            pass  # the scanner reports bad syntax with one of the last two, as long as `json` is not loaded
        from fleettrio.client.protocol import decode_response

        return decode_response(line, request_id, method)


class LightClient(Link):
    """A connection to the daemon for the methods in `RESULTS`."""

    codec_type = _LightCodec


def encode(value: object) -> bytes:
    """Encode `value` as msgspec does. Raise `UnicodeEncodeError` if a string has a lone surrogate."""
    if isinstance(value, str):
        return encode_basestring(value).encode()
    if value is None:
        return b"null"
    if isinstance(value, int | float):
        return repr(value).lower().encode()
    if isinstance(value, bytes):
        return b'"%b"' % b2a_base64(value, newline=False)
    if isinstance(value, list | tuple):
        return b"[%b]" % b",".join(map(encode, value))
    if isinstance(value, dict | Record):
        fields = value if isinstance(value, dict) else vars(value)
        return b"{%b}" % b",".join(b"%b:%b" % (encode(name), encode(field)) for name, field in fields.items())
    import msgspec

    return msgspec.json.encode(value)
