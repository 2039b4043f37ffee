"""JSON-RPC 2.0 over a child's standard input and output, with one message per line."""

import contextlib
import itertools
import json
from collections.abc import Callable, Iterator
from typing import Any

lazy import trio

from fleettrio._util.answers import shorten
from fleettrio.acp.lines import MAX_LINE_BYTES, LineReader, LineTooLong, record
from fleettrio.core.model.outage import Outage
from fleettrio.integrations.acp.errors import AUTH_REQUIRED
from fleettrio.transports.text.stream_dialects import strip_terminal_codes

Json = dict[str, Any]
METHOD_NOT_FOUND = {"code": -32601, "message": "Method not found"}
_MAX_QUOTED = 200


class Failure(Exception):
    """The program cannot serve as an agent, and must be restarted. The text says why."""

    def __init__(self, text: str, outage: Outage | None = None) -> None:
        super().__init__(text)
        self.outage = outage


class AgentError(Exception):
    """The program answered a request with an error."""

    def __init__(self, error: object) -> None:
        self.fields = fields = as_object(error)
        data = fields.get("data")
        detail = data if isinstance(data, str) else json.dumps(data, ensure_ascii=False) if data else ""
        super().__init__(" ".join(filter(None, (str(fields.get("message", error)), detail))))
        self.needs_login = fields.get("code") == AUTH_REQUIRED


class _Call:
    def __init__(self) -> None:
        self.done = trio.Event()
        self.response: Json = {}


class Connection:
    """Sends requests to a program and receives its messages, while `read` runs."""

    def __init__(self, stdin: trio.abc.SendStream, stdout: trio.abc.ReceiveStream) -> None:
        self._input, self._lines = stdin, LineReader(stdout)
        self._ids = itertools.count(1)
        self._calls: dict[int, _Call] = {}
        self._writing = trio.StrictFIFOLock()

    @property
    def awaits_response(self) -> bool:
        """Whether a request is open. This changes as the response is read, before `call` returns."""
        return bool(self._calls)

    async def call(self, method: str, **params: object) -> Json:
        """Return the result of a request. Raises `AgentError`. If the program exits, this waits until cancelled."""
        number = next(self._ids)
        self._calls[number] = call = _Call()
        await self.send(id=number, method=method, params=params)
        await call.done.wait()
        if call.response.get("error") is not None:
            raise AgentError(call.response["error"])
        return as_object(call.response.get("result"))

    async def send(self, **message: object) -> None:
        """Write one message. A program that has closed its input is about to exit, which is reported then."""
        async with self._writing:
            with contextlib.suppress(trio.BrokenResourceError):
                await self._input.send_all(json.dumps(self._encode(message)).encode() + b"\n")

    async def read(self, handle: Callable[[Json], None]) -> None:
        """Pass requests and notifications to `handle`, in order, until the output ends. Raises `Failure`."""
        try:
            async for line in self._lines:
                match self._parse(line):
                    case {"method": str()} as message:
                        handle(message)
                    case {"id": int(number)} as response if call := self._calls.pop(number, None):
                        call.response = response
                        call.done.set()
                    case {"id": None, "error": error}:  # it could not read a request, which will get no response
                        raise Failure(f"the program rejected a message: {AgentError(error)}")
        except LineTooLong:
            raise Failure(f"the program wrote a line of more than {MAX_LINE_BYTES >> 20} MiB") from None

    def _parse(self, line: bytes) -> Json:
        """Banners and log lines are only recorded, but a damaged message may be an awaited response."""
        text = strip_terminal_codes(line).decode("utf-8", "replace").strip()
        try:
            message = self._decode(as_object(json.loads(text)))
        except ValueError, RecursionError:
            if text.startswith('{"') or '"jsonrpc"' in text:
                raise Failure(f"the program wrote a malformed message: {shorten(text, _MAX_QUOTED)}") from None
            message = {}
        if text and not message.keys() & {"jsonrpc", "method", "id"}:
            record(f"[not ACP] {shorten(text, _MAX_QUOTED)}")
        return message

    def _encode(self, message: Json) -> Json:
        """Put a message into the program's form. `_decode` does the opposite."""
        return {"jsonrpc": "2.0", **message}

    def _decode(self, message: Json) -> Json:
        return message


def as_object(value: object) -> Json:
    """Return `value` if it is a JSON object, and otherwise an empty one."""
    return value if isinstance(value, dict) else {}


def objects(value: object) -> Iterator[Json]:
    """Iterate over the objects in a JSON array. Any other value has none."""
    return (item for item in (value if isinstance(value, list) else ()) if isinstance(item, dict))
