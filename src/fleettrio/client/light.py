"""A client for the methods that `cli.quick` calls, which uses only the C half of the standard `json` package.

Importing msgspec and `schema` takes several times as long as a whole `send`. This client imports them only for a
response that it does not recognise exactly, such as an error or a result from a daemon of another release. Its results
are therefore either records or structs, which have the same attributes.
"""

from __future__ import annotations

from _json import encode_basestring, make_encoder, make_scanner
from binascii import a2b_base64, b2a_base64

from fleettrio.client.link import BaseCodec, Link

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

RESULTS = {
    "hello": "host version caller gid is_person caller_problem pid is_nobody broker",
    "send": "trace_id messages",
    "reply": "trace_id messages",
    "wait": "done messages answers cursor questions stored finished",
    "pull": "messages cursor failed notes",
    "confirm": "detail",
    "list": "host fleet_id hosts agents coordination requires_encryption",
    "places": "places unanswered",
    "status": "host fleet_id version pid started_at home implementation broker broker_detail broker_since lane waiting "
    "outstanding unanswered refused problems next_step fleet out_of_date checks build files_bytes links",
    "attention": "items runs managed",
    "beside": "away_since meanwhile mail waiting",
    "show": "messages journal interrupted attempts",
    "peek": "agent status since paused turn task waiting queued queue dialog output attach may unavailable project "
    "branch active_at",
}
"""The fields of each method's result, in order. A test compares them with `schema`."""
NESTED = {
    "MessageView": "msg_id short kind direction sender recipient gid state reason detail sentence trace_id ts "
    "expires_at at via size re answered_by exit_code stale to is_head late host sender_gid preview bridge pool "
    "claim encrypted encryption_warning files waits_for progress erased wait_reason",
    "InboxMessage": "msg_id short kind sender gid trace_id ts re intent auto repeat wants_reply stale body text framed "
    "sender_gid expires_at depth files foreign_operator incomplete",
    "FileView": "name size sha256 original",
    "HostErasure": "host state detail kept",
    "JournalLine": "at what msg_id gid trace_id peer reason detail host who ms",
    "Attempt": "member reason text at",
    "HostView": "host is_self status heard_at offset_ms version trusted refuses_us we_refuse agents profiles paused "
    "bridge fleet_rev fleet_updates fleet_conflict encryption link link_problem link_fix",
    "BridgeView": "live spooled spooled_bytes",
    "LeadView": "coord_id lead broker detail mailbox others encryption",
    "LinkView": "host ssh state detail",
    "AgentView": "gid name host address role takes groups status since harness path wakes waiting full paused inbox "
    "profile attach session pid problem head about has_tools unavailable resting fresh disconnected room",
    "Unavailable": "reason text until",
    "Resting": "failures reason until",
    "Place": "gid project branch task",
    "TaskView": "msg_id short trace_id from text since waits_for progress",
    "DialogView": "request text incomplete",
    "Check": "name ok detail fix reason warning",
    "AttentionItem": "id kind host since agent msg_id trace_id target state reason until count preview text command",
}
"""The fields of the structs within those results."""
_SHAPES = {"id result jsonrpc", *RESULTS.values(), *NESTED.values()}
_MAPS = {RESULTS["status"]: "refused", NESTED["LeadView"]: "encryption"}
"""The field of a struct that is a dictionary, whose keys are arbitrary."""


class Record:
    """A decoded JSON object that stands in for the struct with the same fields."""

    def __init__(self, fields: dict[str, Any]) -> None:
        self.__dict__ = fields

    def __getattr__(self, name: str) -> Any:
        if name == "sender" and "from" in self.__dict__:
            return self.__dict__["from"]
        raise AttributeError(name)


class _Scanner:
    """The settings for scanning one response, and the number of its objects that are not accounted for."""

    strict, object_pairs_hook, array_hook, unknown = True, None, None, 0
    parse_int, parse_float, parse_constant = int, float, float

    def object_hook(self, fields: dict[str, Any]) -> object:
        if (shape := " ".join(fields)) not in _SHAPES:
            self.unknown += 1
            return fields
        if shape in _MAPS:
            if not isinstance(fields[_MAPS[shape]], dict):
                raise ValueError("its keys are those of a struct")
            self.unknown -= 1
        if "body" in fields:
            fields["body"] = a2b_base64(fields["body"], strict_mode=True)
        return Record(fields)


class _LightCodec(BaseCodec):
    def _encode(self, request: dict[str, Any]) -> bytes:
        return encode(request)

    def _decode(self, line: bytearray, request_id: int, method: str) -> Any:
        try:
            response, _ = make_scanner(scanner := _Scanner())(line.decode(), 0)  # type: ignore[arg-type]
            is_known = not scanner.unknown and " ".join(vars(response.result)) == RESULTS.get(method)
            if is_known and response.id == request_id:
                return response.result
        except ValueError, TypeError, AttributeError, StopIteration, SystemError:
            pass  # the scanner reports bad syntax with one of the last two, as long as `json` is not loaded
        from fleettrio.client.protocol import decode_response

        return decode_response(line, request_id, method)


class LightClient(Link):
    """A connection to the daemon for the methods in `RESULTS`."""

    codec_type = _LightCodec


def encode(value: object) -> bytes:
    """Encode `value` as msgspec does. Raise `UnicodeEncodeError` if a string has a lone surrogate."""
    encoder = make_encoder(None, _plain, encode_basestring, None, ":", ",", False, False, True)
    return "".join(encoder(value, 0)).encode()


def _plain(value: object) -> object:
    if isinstance(value, bytes):
        return b2a_base64(value, newline=False).decode()
    if isinstance(value, Record):
        return vars(value)
    import msgspec

    return msgspec.to_builtins(value)


def as_dict(result: Any) -> dict[str, Any]:
    """Return the fields of a record, or of a struct that neither renames nor omits any. Values are not converted."""
    if isinstance(result, Record):
        return vars(result)
    return {name: getattr(result, name) for name in result.__struct_fields__}
