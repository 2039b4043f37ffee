"""Adapt the local socket's lines to the MCP SDK's message streams.

1. An invalid line gets an error response, with its id if that is valid, and reading continues. A line whose id is
   neither a string nor an integer is an invalid request, not a notification.
2. A client may have at most `MAX_OPEN` open requests. Further requests are refused as busy.
3. Cancelling a request calls `Request.unanswered`, even if the response was already sent, because the client discards
   responses that it no longer expects.
4. Strings may contain lone surrogates, which JSON allows but UTF-8 does not. They are accepted on input and escaped on
   output.
"""

import dataclasses
import json
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Any, Self

import mcp_types as types
import pydantic
from mcp.shared.message import ServerMessageMetadata, SessionMessage

from fleettrio.daemon.socket.jsonrpc import BadRequest, encode_error
from fleettrio.daemon.socket.service import Lines

MAX_OPEN = 64
_BUSY = "too many calls are open: try again in a second"


@dataclasses.dataclass(eq=False, slots=True)
class Request:
    """An open request. The `on_unanswered` callbacks run if no response is sent or the client discards it."""

    on_unanswered: list[Callable[[], Awaitable[None]]] = dataclasses.field(default_factory=list)

    async def unanswered(self) -> None:
        for callback in self.on_unanswered:
            await callback()


class _Stream:
    """The closing interface that the SDK requires of both streams."""

    async def aclose(self) -> None:
        """Do nothing: the connection's owner closes the socket."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, problem: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.aclose()


class WriteStream(_Stream):
    """Writes the SDK's messages to the client as lines."""

    def __init__(self, lines: Lines) -> None:
        self._lines = lines
        self.open: dict[str | int, Request] = {}
        self._answered: dict[str | int, Request] = {}
        """Recently answered requests, which the client may still cancel."""

    async def send(self, item: SessionMessage, /) -> None:
        message = item.message
        if isinstance(message, types.JSONRPCResponse | types.JSONRPCError) and message.id is not None:
            self._note_answer(message.id)
        data = message.model_dump(by_alias=True, exclude_unset=True)
        await self._lines.send(json.dumps(data, separators=(",", ":")).encode() + b"\n")

    def _note_answer(self, request_id: str | int) -> None:
        if (request := self.open.pop(request_id, None)) is None:
            return
        self._answered[request_id] = request
        if len(self._answered) > MAX_OPEN:
            del self._answered[next(iter(self._answered))]

    async def cancelled(self, request_id: object) -> None:
        """Handle a cancellation that arrived after the response was sent."""
        if isinstance(request_id, str | int) and (request := self._answered.pop(request_id, None)):
            await request.unanswered()

    async def refuse(self, request_id: str | int | None, code: int, text: str) -> None:
        """Send an error for a line that is not passed to the SDK."""
        error = {"jsonrpc": "2.0", "id": request_id, "error": {"code": code, "message": text}}
        await self._lines.send(json.dumps(error).encode() + b"\n")


class ReadStream(_Stream):
    """Reads the client's lines as SDK messages."""

    def __init__(self, lines: Lines, writer: WriteStream) -> None:
        self._lines = lines
        self._writer = writer

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> SessionMessage:
        while True:
            try:
                line = await self._lines.next()
            except BadRequest as problem:
                await self._lines.send(encode_error(None, problem.body))
                line = None
            if line is None:
                raise StopAsyncIteration
            if line.strip() and (message := await self._read(line)) is not None:
                return message

    async def receive(self) -> SessionMessage:
        return await self.__anext__()

    async def _read(self, line: bytes) -> SessionMessage | None:
        data: Any = None
        try:
            data = json.loads(line)
            if isinstance(data, dict) and _has_invalid_id(data):
                await self._writer.refuse(None, types.INVALID_REQUEST, "the id must be a string or an integer")
                return None
            message = types.jsonrpc_message_adapter.validate_python(data, by_name=False)
        except pydantic.ValidationError:
            request_id = data.get("id") if isinstance(data, dict) else None
            await self._writer.refuse(request_id, types.INVALID_REQUEST, "not a JSON-RPC 2.0 message")
            return None
        except (ValueError, RecursionError) as problem:
            await self._writer.refuse(None, types.PARSE_ERROR, f"not JSON: {problem}")
            return None
        if isinstance(message, types.JSONRPCRequest):
            return await self._begin(message)
        if isinstance(message, types.JSONRPCNotification) and message.method == "notifications/cancelled":
            await self._writer.cancelled((message.params or {}).get("requestId"))
        return SessionMessage(message)

    async def _begin(self, message: types.JSONRPCRequest) -> SessionMessage | None:
        opened = self._writer.open
        if message.id in opened:
            await self._writer.refuse(message.id, types.INVALID_REQUEST, "a request with this id is already open")
            return None
        if len(opened) >= MAX_OPEN:
            await self._writer.refuse(message.id, -32000, _BUSY)
            return None
        request = opened[message.id] = Request()

        async def unanswered() -> None:
            opened.pop(message.id, None)
            await request.unanswered()

        metadata = ServerMessageMetadata(request_context=request, on_request_unanswered=unanswered)
        return SessionMessage(message, metadata)


def _has_invalid_id(data: dict[str, Any]) -> bool:
    """Return whether the id is invalid. Only an error response may have a null id."""
    request_id = data.get("id", "")
    return type(request_id) not in (str, int) and not (request_id is None and "error" in data)
