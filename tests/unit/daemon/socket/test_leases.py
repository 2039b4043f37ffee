"""Acknowledgement of MCP results through leases, and cancellation in the MCP streams."""

import json
from typing import Any

import pytest
import trio
lazy from mcp.shared.message import SessionMessage
lazy from mcp_types import JSONRPCRequest, JSONRPCResponse

from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.leases import Lease, Leases
from fleettrio.daemon.socket.service import Connection
lazy from fleettrio.daemon.mcp.streams import MAX_OPEN, ReadStream, Request, WriteStream


class FakeCore:
    """Records the acknowledgements and closed sessions that `Leases` reports."""

    def __init__(self) -> None:
        self.confirmed: list[tuple[str, int]] = []
        self.gone: list[str] = []
        self.leases = Leases(Connection(1, 1), self._confirm, self._gone)

    async def _confirm(self, lease: Lease, cursor: int) -> None:
        self.confirmed.append((lease.gid, cursor))

    async def _gone(self, connection: Connection) -> None:
        self.gone.append(connection.session)

    async def call(self, gid: str, cursor: int, upto: int | None = None) -> Lease:
        """Run a call that returns messages up to `cursor`."""
        async with self.leases.session(gid, upto) as lease:
            lease.cursor = cursor
        return lease


async def test_the_next_call_of_the_same_agent_confirms() -> None:
    core = FakeCore()
    await core.call("a", 1)
    await core.call("b", 2)
    assert core.confirmed == []
    await core.call("a", 0)
    await core.call("a", 0)
    assert core.confirmed == [("a", 1)]


async def test_concurrent_calls_use_separate_sessions_that_later_calls_reuse() -> None:
    core = FakeCore()
    async with core.leases.session("a") as one, core.leases.session("a") as two:
        assert one.connection.session != two.connection.session
        two.cursor = 7
    async with core.leases.session("a") as three:
        assert three in (one, two)
    assert core.confirmed == [("a", 7)]


async def test_cancelled_call_closes_its_session_without_acknowledging() -> None:
    core = FakeCore()
    with trio.CancelScope() as scope:
        async with core.leases.session("a") as lease:
            lease.cursor = 5
            scope.cancel()
            await trio.lowlevel.checkpoint()
    await core.call("a", 0)
    assert core.confirmed == []
    assert core.gone == [lease.connection.session]


async def test_discarded_response_closes_the_session_unless_a_later_call_reused_it() -> None:
    core = FakeCore()
    lease = await core.call("a", 1)
    await core.leases.drop(lease, lease.calls)
    await core.leases.drop(lease, lease.calls)
    again = await core.call("a", 2)
    number = again.calls
    await core.call("a", 0)
    await core.leases.drop(again, number)
    assert core.confirmed == [("a", 2)]
    assert core.gone == [lease.connection.session]


async def test_explicit_cursor_limits_the_acknowledgement() -> None:
    core = FakeCore()
    await core.call("a", 4)
    await core.call("a", 6, upto=0)
    await core.call("a", 6, upto=4)
    await core.call("a", 0)
    assert core.confirmed == [("a", 4), ("a", 6)]


async def test_disconnect_closes_sessions_without_acknowledging() -> None:
    core = FakeCore()
    lease = await core.call("a", 1)
    await core.leases.close()
    assert core.gone == [lease.connection.session]
    assert core.confirmed == []


class FakeLines:
    """A connection with scripted input that records its output."""

    def __init__(self, *lines: bytes) -> None:
        self.connection = Connection(1, 1)
        self.incoming = list(lines)
        self.sent: list[dict[str, Any]] = []

    def caller(self) -> Caller:
        return Caller()

    async def next(self) -> bytes | None:
        return self.incoming.pop(0) if self.incoming else None

    async def send(self, line: bytes) -> None:
        self.sent.append(json.loads(line))


def _request(number: int | str) -> bytes:
    return json.dumps({"jsonrpc": "2.0", "id": number, "method": "tools/call", "params": {}}).encode()


async def _read(lines: FakeLines) -> tuple[list[SessionMessage], WriteStream]:
    writer = WriteStream(lines)
    return [message async for message in ReadStream(lines, writer)], writer


async def test_requests_over_the_limit_are_refused() -> None:
    lines = FakeLines(*(_request(number) for number in range(MAX_OPEN + 1)))
    messages, writer = await _read(lines)
    assert len(messages) == len(writer.open) == MAX_OPEN
    assert lines.sent[0]["id"] == MAX_OPEN
    await writer.send(SessionMessage(JSONRPCResponse(jsonrpc="2.0", id=3, result={})))
    assert 3 not in writer.open


async def test_duplicate_open_request_id_is_refused() -> None:
    lines = FakeLines(_request("a"), _request("a"))
    messages, _ = await _read(lines)
    assert len(messages) == 1
    assert [(line["id"], line["error"]["code"]) for line in lines.sent] == [("a", -32600)]


@pytest.mark.parametrize(
    "line",
    [b"{", b"[]", b'"text"', b'{"jsonrpc":"1.0","id":1,"method":"a"}', b"[" * 100_000, b"1" * 5_000, b"\xff\xfe"],
)
async def test_invalid_line_gets_an_error_and_reading_continues(line: bytes) -> None:
    lines = FakeLines(line, b"  ", _request(1))
    messages, _ = await _read(lines)
    assert len(messages) == 1
    assert "error" in lines.sent[0]


async def test_lone_surrogates_pass_in_both_directions() -> None:
    lines = FakeLines(b'{"jsonrpc":"2.0","id":1,"method":"\\ud83d","params":{"a":"\\udc00"}}')
    (message,), writer = await _read(lines)
    assert isinstance(message.message, JSONRPCRequest)
    assert message.message.method == "\ud83d"
    await writer.send(SessionMessage(JSONRPCResponse(jsonrpc="2.0", id=1, result={"a": "\ud83d"})))
    assert lines.sent == [{"jsonrpc": "2.0", "id": 1, "result": {"a": "\ud83d"}}]


async def test_cancellation_after_the_response_is_reported_once() -> None:
    events: list[str] = []

    async def note() -> None:
        events.append("cancelled")

    cancelled = b'{"jsonrpc":"2.0","method":"notifications/cancelled","params":{"requestId":1}}'
    lines = FakeLines(_request(1))
    _, writer = await _read(lines)
    request = writer.open[1]
    assert isinstance(request, Request)
    request.on_unanswered.append(note)
    await writer.send(SessionMessage(JSONRPCResponse(jsonrpc="2.0", id=1, result={})))
    lines.incoming = [cancelled, cancelled]
    assert [item.message async for item in ReadStream(lines, writer)]
    assert events == ["cancelled"]
