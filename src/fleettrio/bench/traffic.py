"""Traffic generators: a source that keeps sends in flight and a sink that records the messages it receives.

Run `python -m fleettrio.bench.traffic source|sink` with a `Task` as JSON on standard input. The sink prints READY once
it is connected, and both print a `Report` as JSON when they finish. They use the ordinary socket API with as little
work as possible, because they share the machine with the daemons being measured.
"""

import base64
import dataclasses
import os
import selectors
import socket
import sys
import time
from collections.abc import Sequence
from typing import Any

import msgspec

from fleettrio.errors import FleetTrioError
from fleettrio.schema import Confirm, Hello, Pull

IN_FLIGHT = 60
"""Outstanding requests per connection. The daemon allows 64."""
_CHUNK = 1 << 20
_IDLE_TIMEOUT_S = 90.0
_WAIT_S = 50.0
_PULL_LIMIT = 200
_LOST = frozenset({"failed", "expired", "unknown"})


class TrafficFailed(FleetTrioError):
    """The daemon disconnected from a source or sink, or stopped responding."""


@dataclasses.dataclass(frozen=True, slots=True)
class SendPattern:
    """A source's number of connections, outstanding requests per connection and messages per request."""

    connections: int
    in_flight: int
    group: int = 1

    def __str__(self) -> str:
        method = "send requests" if self.group == 1 else f"send_many requests of {self.group} messages"
        links = "one connection" if self.connections == 1 else f"{self.connections} connections"
        return f"{links}, {self.in_flight} {method} in flight per connection"


class Task(msgspec.Struct, kw_only=True):
    """Parameters for a source or sink, which opens one connection per token.

    A source sends `count` messages of `body` random bytes round-robin to `to`. A sink pulls messages for its tokens'
    agents until it has `count` of them or none arrives for 90 s.
    """

    socket: str
    tokens: list[str]
    count: int
    to: list[str] = []
    body: int = 1024
    in_flight: int = IN_FLIGHT
    group: int = 1


class Report(msgspec.Struct, kw_only=True):
    """The ids of the accepted or received messages, including duplicates. Times use the monotonic clock."""

    ids: list[str]
    began: float
    ended: float
    cpu: float
    """CPU seconds used by the source or sink itself."""
    at: list[float] = []
    """When each of `ids` was written to the daemon's socket, or read from it."""
    refused: dict[str, int] = {}
    """The number of refusals for each state or error message that the daemon returned."""


class _View(msgspec.Struct):
    msg_id: str
    state: str = ""


class _Error(msgspec.Struct):
    message: str = ""


class _Sent(msgspec.Struct):
    messages: list[_View] = []
    error: _Error | None = None


class _Result(msgspec.Struct):
    messages: list[_View] = []
    results: list[_Sent] = []
    cursor: int = 0


class _Response(msgspec.Struct):
    id: int | None = None
    result: _Result | None = None
    error: _Error | None = None


_RESPONSE_DECODER = msgspec.json.Decoder(_Response)


class _Connection:
    """A pipelined connection to the daemon: sending a request does not wait for its response."""

    def __init__(self, path: str, token: str) -> None:
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.settimeout(_IDLE_TIMEOUT_S)
        self.socket.connect(path)
        self._buffer = bytearray()
        self.send(0, "hello", Hello(token, "bench"))
        while not self.responses():
            pass

    def send(self, number: int, method: str, params: Any) -> None:
        self.write(request(number, method, params))

    def write(self, lines: bytes) -> None:
        self.socket.sendall(lines)

    def responses(self) -> list[_Response]:
        """Read once and return the completed responses."""
        chunk = self.socket.recv(_CHUNK)
        if not chunk:
            raise TrafficFailed("the daemon closed the benchmark's connection")
        self._buffer += chunk
        if b"\n" not in chunk:  # searching the whole buffer again would make a long response cost quadratic time
            return []
        end = self._buffer.rindex(b"\n")
        responses = _RESPONSE_DECODER.decode_lines(memoryview(self._buffer)[:end])
        del self._buffer[: end + 1]
        return responses


def request(number: int, method: str, params: Any) -> bytes:
    call = {"jsonrpc": "2.0", "id": number, "method": method, "params": params}
    return msgspec.json.encode(call) + b"\n"


def source(task: Task) -> Report:
    """Send all messages, refilling each connection's window as responses arrive."""
    requests = _Requests(task)
    connections = [_Connection(task.socket, token) for token in task.tokens]
    report = Report(ids=[], began=time.monotonic(), ended=0.0, cpu=time.process_time())
    for connection in connections:
        connection.write(requests.next(task.in_flight))
    done = 0
    with selectors.DefaultSelector() as ready:
        for connection in connections:
            ready.register(connection.socket, selectors.EVENT_READ, connection)
        while done < task.count:
            for key, _ in ready.select(_IDLE_TIMEOUT_S) or _raise_timeout(done, task.count):
                responses = key.data.responses()
                key.data.write(requests.next(len(responses)))
                done += sum(_record(response, report, task.group, requests.written) for response in responses)
    return _finish(report)


class _Requests:
    """Requests that are pre-encoded except for their leading id, which keeps body encoding out of the measurement."""

    def __init__(self, task: Task) -> None:
        body = base64.b64encode(os.urandom(task.body))
        sends = [b'{"to":["%b"],"body":"%b"}' % (address.encode(), body) for address in task.to]
        sizes = {task.group, task.count % task.group} - {0}
        self._templates = {size: [_template(send, size) for send in sends] for size in sizes}
        self._group, self._left = task.group, task.count
        self.written: list[float] = []
        """The creation time of each request, indexed by its id minus one."""

    def next(self, free: int) -> bytes:
        """Return up to `free` requests.

        The remainder forms one smaller group. Sent singly, it would make the rate depend on `count % group`.
        """
        lines = list[bytes]()
        now = time.monotonic()
        while free > 0 and self._left > 0:
            size = min(self._group, self._left)
            templates, number = self._templates[size], len(self.written)
            lines += (b'{"id":%d' % (number + 1), templates[number % len(templates)])
            self.written.append(now)
            self._left -= size
            free -= 1
        return b"".join(lines)


def _template(send: bytes, size: int) -> bytes:
    if size == 1:
        return b',"jsonrpc":"2.0","method":"send","params":%b}\n' % send
    return b',"jsonrpc":"2.0","method":"send_many","params":{"messages":[%b]}}\n' % b",".join([send] * size)


def _record(response: _Response, report: Report, group: int, written: Sequence[float]) -> int:
    """Record the outcome of each message in a response and return the number of messages."""
    result = response.result
    if result is None:
        reason = response.error.message if response.error else "no result"
        report.refused[reason] = report.refused.get(reason, 0) + 1
        return group
    sent = result.results or [_Sent(result.messages)]
    for one in sent:
        view = one.messages[0] if one.messages else None
        if view is not None and view.state not in _LOST:
            report.ids.append(view.msg_id)
            report.at.append(written[(response.id or 0) - 1])
        else:
            reason = view.state if view else one.error.message if one.error else "no result"
            report.refused[reason] = report.refused.get(reason, 0) + 1
    return len(sent)


def sink(task: Task) -> Report:
    """Pull and acknowledge on each connection until all messages have arrived."""
    connections = [_Connection(task.socket, token) for token in task.tokens]
    report = Report(ids=[], began=time.monotonic(), ended=0.0, cpu=time.process_time())
    pull = request(1, "pull", Pull(limit=_PULL_LIMIT, wait_s=_WAIT_S))
    received_at = time.monotonic()
    with selectors.DefaultSelector() as ready:
        for connection in connections:
            ready.register(connection.socket, selectors.EVENT_READ, connection)
            connection.write(pull)
        print("READY", flush=True)
        while len(report.ids) < task.count and time.monotonic() - received_at < _IDLE_TIMEOUT_S:
            for key, _ in ready.select(_IDLE_TIMEOUT_S):
                for response in key.data.responses():
                    if response.id != 1 or response.result is None:
                        continue
                    messages = response.result.messages
                    if messages:
                        received_at = time.monotonic()
                        report.ids += [view.msg_id for view in messages]
                        report.at += [received_at] * len(messages)
                        key.data.send(2, "confirm", Confirm(response.result.cursor))
                    key.data.write(pull)
    # Wait until the last acknowledgement is processed. Disconnecting earlier would redeliver those messages to the next
    # sink.
    report = _finish(report)
    for connection, token in zip(connections, task.tokens, strict=True):
        connection.send(3, "hello", Hello(token, "bench"))
        while not any(response.id == 3 for response in connection.responses()):
            pass
    return report


def _raise_timeout(done: int, count: int) -> Any:
    raise TrafficFailed(f"the daemon answered {done} of {count} sends, then did not respond for {_IDLE_TIMEOUT_S:g} s")


def _finish(report: Report) -> Report:
    report.ended = time.monotonic()
    report.cpu = time.process_time() - report.cpu
    return report


def main() -> None:
    task = msgspec.json.decode(sys.stdin.buffer.read(), type=Task)
    report = {"source": source, "sink": sink}[sys.argv[1]](task)
    sys.stdout.buffer.write(msgspec.json.encode(report) + b"\n")


if __name__ == "__main__":
    main()
