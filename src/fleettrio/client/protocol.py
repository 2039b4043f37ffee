"""The typed codec of the local socket's JSON-RPC protocol, which decodes results to the structs in `schema`."""

from typing import Any

import msgspec

from fleettrio.client.errors import STATUS_HINT, ConnectionLost, error_type
from fleettrio.client.link import BaseCodec
from fleettrio.schema import METHODS


class _ErrorData(msgspec.Struct):
    reason: str = ""
    hint: str = ""
    exit: int = 3
    retry_ms: int = 0


class _Error(msgspec.Struct):
    message: str
    data: _ErrorData = msgspec.field(default_factory=_ErrorData)


class _Response(msgspec.Struct):
    id: int | str | None = None
    result: msgspec.Raw = msgspec.Raw()
    error: _Error | None = None


class Codec(BaseCodec):
    """A codec that validates each result against its type in `schema.METHODS`."""

    def _encode(self, request: dict[str, Any]) -> bytes:
        return msgspec.json.encode(request)

    def _decode(self, line: bytearray, request_id: int, method: str) -> Any:
        return decode_response(line, request_id, method)


def decode_response(line: bytearray, request_id: int, method: str) -> Any:
    """Decode one line, as `BaseCodec._decode` specifies."""
    try:
        response = msgspec.json.decode(line, type=_Response)
    except msgspec.DecodeError as problem:
        raise ConnectionLost(f"invalid response from the daemon: {problem}", hint=STATUS_HINT) from None
    # An error without an id concerns the connection itself, such as too many clients or an unparsable line.
    if response.id != request_id and (response.id is not None or response.error is None):
        return None
    if (error := response.error) is not None:
        data = error.data
        raise error_type(data.reason)(
            error.message, hint=data.hint, reason=data.reason, exit_code=data.exit, retry_ms=data.retry_ms
        )
    try:
        return msgspec.json.decode(response.result, type=METHODS[method][1])
    except msgspec.DecodeError as problem:
        raise ConnectionLost(
            f"unexpected response to {method} from the daemon: {problem}",
            hint="the daemon may be a different version; run `fleettrio restart`",
        ) from None
