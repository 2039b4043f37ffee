"""Encode and decode the JSON-RPC 2.0 lines of the local socket. No I/O.

Every error has the shape `{code, message, data: {reason, hint, exit}}`. Application errors use code -32000 and are
distinguished by `reason`.
"""

import difflib
from typing import Any

import msgspec

from fleettrio.config.decoding import describe_error
from fleettrio.daemon.runtime.calls import CallFailed
from fleettrio.errors import FAILED, NO_BROKER, USAGE, FleetTrioError, SessionLost
from fleettrio.schema import METHODS

_PARSE, _INVALID, _NO_METHOD, _BAD_PARAMS, _INTERNAL, _APP_ERROR = -32700, -32600, -32601, -32602, -32603, -32000
_RETRY_MS = 1000
_SHAPE = 'a request is one line: {"jsonrpc":"2.0","id":1,"method":"status","params":{}}'
_UNREADABLE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)

RequestId = int | str | msgspec.UnsetType | None


class CallError(FleetTrioError):
    """An expected failure of a request.

    `exit_code` is the CLI's exit code and `reason` is a machine-readable code. `tool_hint`, if set, replaces `hint` for
    MCP clients, which may have no shell to run a command in.
    """

    def __init__(self, exit_code: int, reason: str, message: str, hint: str = "", tool_hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.exit_code = exit_code
        self.reason = reason
        self.tool_hint = tool_hint


class ErrorData(msgspec.Struct, omit_defaults=True):
    """Error details. `exit` is the CLI's exit code; if `retry_ms` is set, the client may retry after that delay."""

    reason: str
    hint: str
    exit: int
    retry_ms: int = 0


class ErrorBody(msgspec.Struct):
    """The `error` member of a response."""

    code: int
    message: str
    data: ErrorData


class Request(msgspec.Struct, forbid_unknown_fields=True):
    """A request whose parameters have not been decoded yet."""

    method: str
    jsonrpc: str
    id: int | str | msgspec.UnsetType | None = msgspec.UNSET
    params: msgspec.Raw = msgspec.Raw(b"{}")

    @property
    def is_notification(self) -> bool:
        """Whether the request has no id and therefore gets no response."""
        return self.id is msgspec.UNSET


class _Response(msgspec.Struct):
    id: int | str | None
    result: Any
    jsonrpc: str = "2.0"


class _ErrorResponse(msgspec.Struct):
    id: int | str | None
    error: ErrorBody
    jsonrpc: str = "2.0"


_REQUEST = msgspec.json.Decoder(Request)
_PARAMS = {method: msgspec.json.Decoder(kind) for method, (kind, *_) in METHODS.items()}
_ENCODER = msgspec.json.Encoder()


class BadRequest(Exception):
    """An invalid request. `body` is the error to respond with."""

    def __init__(self, code: int, message: str, hint: str, reason: str = "bad-request") -> None:
        super().__init__(message)
        self.body = ErrorBody(code, message, ErrorData(reason, hint, USAGE))


def parse_request(line: bytes) -> Request:
    """Parse one line, leaving the parameters undecoded. Raises `BadRequest`."""
    if line.lstrip().startswith(b"["):
        raise BadRequest(_INVALID, "batches are not supported", "send one request per line")
    try:
        request = _REQUEST.decode(line)
    except msgspec.ValidationError as problem:
        raise BadRequest(_INVALID, f"not a JSON-RPC request: {problem}", _SHAPE) from None
    except _UNREADABLE as problem:
        raise BadRequest(_PARSE, f"not JSON: {problem}", _SHAPE) from None
    if request.jsonrpc != "2.0":
        raise BadRequest(_INVALID, "not JSON-RPC 2.0", _SHAPE)
    return request


def parse_params(request: Request) -> msgspec.Struct:
    """Decode a request's parameters. Raises `BadRequest` if the method or a parameter is unknown or invalid."""
    if request.method not in METHODS:
        near = difflib.get_close_matches(request.method[:80], METHODS, n=1)
        hint = f"did you mean {near[0]!r}?" if near else f"available methods: {', '.join(METHODS)}"
        raise BadRequest(_NO_METHOD, f"unknown method {request.method[:80]!r}", hint, "no-such-method")
    kind = METHODS[request.method][0]
    try:
        return _PARAMS[request.method].decode(request.params)
    except msgspec.ValidationError as problem:
        # The message for a bad value describes valid ones. For a missing or unknown field, list the parameters.
        hint = "correct the value and try again" if str(problem).startswith("Expected") else _parameters_hint(kind)
        raise BadRequest(_BAD_PARAMS, f"{request.method}: {describe_error(problem)}", hint) from None
    except _UNREADABLE as problem:
        raise BadRequest(_BAD_PARAMS, f"{request.method}: {problem}", _parameters_hint(kind)) from None


def _parameters_hint(kind: type[msgspec.Struct]) -> str:
    return "parameters: " + (", ".join(field.encode_name for field in msgspec.structs.fields(kind)) or "none")


def encode(request_id: RequestId, result: Any) -> bytes:
    """Encode a response line. An `ErrorBody` becomes an error response."""
    if isinstance(result, ErrorBody):
        return encode_error(request_id, result)
    return _ENCODER.encode(_Response(_response_id(request_id), result)) + b"\n"


def encode_error(request_id: RequestId, body: ErrorBody) -> bytes:
    """Encode an error line. The id is None if the error concerns the whole connection."""
    return _ENCODER.encode(_ErrorResponse(_response_id(request_id), body)) + b"\n"


def _response_id(request_id: RequestId) -> int | str | None:
    return None if request_id is msgspec.UNSET else request_id


def too_long(limit: int) -> BadRequest:
    """Build the error for a line that exceeds `limit` bytes."""
    hint = "send a smaller body; with `send` or `reply`, attach the content as a file (see `upload`)"
    return BadRequest(_INVALID, f"a request is longer than {limit} bytes", hint)


def busy(detail: str, fix: str = "") -> ErrorBody:
    """Build the overload error, which tells the client when to retry, and the `fix` if the overload lasts."""
    hint = f"try again in {_RETRY_MS // 1000} s" + (f"; if it persists, {fix}" if fix else "")
    return ErrorBody(_APP_ERROR, f"too busy: {detail}", ErrorData("busy", hint, FAILED, _RETRY_MS))


def internal_error(method: str) -> ErrorBody:
    """Build the error for a bug. Details go only to the log, because they may contain other callers' data."""
    hint = "see the daemon's log: fleettrio logs"
    return ErrorBody(_INTERNAL, f"{method[:80]} failed in the daemon", ErrorData("internal-error", hint, FAILED))


def failure(problem: FleetTrioError) -> ErrorBody:
    """Convert an expected exception to an error body."""
    if isinstance(problem, CallError | CallFailed):
        return ErrorBody(_APP_ERROR, str(problem), ErrorData(problem.reason, problem.hint, problem.exit_code))
    if isinstance(problem, SessionLost):
        hint = problem.hint or "try again; `fleettrio status` shows the broker connection"
        return ErrorBody(_APP_ERROR, str(problem), ErrorData("broker-unreachable", hint, NO_BROKER))
    return ErrorBody(_APP_ERROR, str(problem), ErrorData("failed", problem.hint or "fleettrio doctor", FAILED))
