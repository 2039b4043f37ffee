"""The socket server with valid and invalid clients, over a real Unix socket with stub handlers."""

import contextlib
import functools
import json
import os
import pathlib
import resource
import shutil
import socket
import stat
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from typing import Any

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from fleettrio import schema
from fleettrio.client import link
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.socket import admission as admission_module
from fleettrio.daemon.socket.admission import REPORT_S, Admission
from fleettrio.daemon.socket.auth.callers import Caller, CallerRules, Process, hash_token
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.listener import serve
from fleettrio.daemon.socket.service import Connection, Handler, Limits
from fleettrio.errors import FleetTrioError, ProtocolMisuse, SessionLost
from fleettrio.integrations import hook
from tests.support.patching import patch_in_module, patch_in_thread

HUMAN = "00000000-0000-4000-8000-000000000001"
OPERATOR = "operator-token"
TIMEOUT_S = 90.0


@pytest.fixture
def path() -> Iterator[pathlib.Path]:
    folder = tempfile.mkdtemp(prefix="ft-", dir="/tmp")  # a socket's path must be short
    yield pathlib.Path(folder) / "run" / "s.sock"
    shutil.rmtree(folder)


def rules(uid: int | None = None) -> CallerRules:
    return CallerRules(
        uid=os.getuid() if uid is None else uid,
        human=HUMAN,
        entities=lambda: (),
        operator_hash=hash_token(OPERATOR),
        read=lambda pid: Process(pid, 0),
    )


async def done(params: Any, caller: Caller, connection: Connection) -> schema.Done:
    return schema.Done("done")


async def hello(params: schema.Hello, caller: Caller, connection: Connection) -> schema.Welcome:
    return schema.Welcome("alpha", "1", caller.name, caller.gid, caller.is_operator, caller.problem, connection.pid)


@asynccontextmanager
async def serving(
    path: pathlib.Path,
    methods: dict[str, Handler],
    *,
    limits: Limits | None = None,
    on_close: Callable[[Connection], Awaitable[None]] | None = None,
    callers: CallerRules | None = None,
    admission: Admission | None = None,
) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:

        async def run(task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
            await serve(
                path,
                methods,
                callers or rules(),
                limits=limits,
                on_close=on_close,
                admission=admission,
                task_status=task_status,
            )

        await nursery.start(run)
        yield
        nursery.cancel_scope.cancel()


class Peer:
    """A client that can send arbitrary bytes."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self.stream = stream
        self.buffer = b""

    async def ask(self, method: str, params: Any = None, request_id: int = 1) -> None:
        line = {"jsonrpc": "2.0", "id": request_id, "method": method, "params": {} if params is None else params}
        await self.stream.send_all(json.dumps(line).encode() + b"\n")

    async def answer(self) -> dict[str, Any]:
        line = await self.line()
        assert line is not None, "the daemon hung up"
        found = json.loads(line)
        assert isinstance(found, dict)
        return found

    async def line(self) -> bytes | None:
        with trio.fail_after(TIMEOUT_S):
            while b"\n" not in self.buffer:
                try:
                    chunk = await self.stream.receive_some(1 << 20)
                except trio.BrokenResourceError:  # it hung up without reading all we sent
                    return None
                if not chunk:
                    return None
                self.buffer += chunk
        line, _, self.buffer = self.buffer.partition(b"\n")
        return line


@asynccontextmanager
async def connected(path: pathlib.Path) -> AsyncIterator[Peer]:
    stream = await trio.open_unix_socket(path)
    async with stream:
        yield Peer(stream)


async def test_a_request_is_answered_with_its_id_and_result(path: pathlib.Path) -> None:
    async with serving(path, {"down": done}), connected(path) as peer:
        await peer.ask("down", request_id=7)
        assert await peer.answer() == {"jsonrpc": "2.0", "id": 7, "result": {"detail": "done"}}


async def test_bytes_travel_as_base64_both_ways(path: pathlib.Path) -> None:
    seen: list[bytes] = []

    async def reply(params: schema.Reply, caller: Caller, connection: Connection) -> schema.Body:
        seen.append(params.body)
        return schema.Body("m", params.body, "text")

    async with serving(path, {"reply": reply}), connected(path) as peer:
        await peer.ask("reply", {"re": "@last", "body": "AP8K"})
        answer = await peer.answer()
    assert seen == [b"\x00\xff\n"]
    assert answer["result"]["body"] == "AP8K"


async def test_a_body_of_one_mebibyte_goes_through(path: pathlib.Path) -> None:
    sizes: list[int] = []

    async def reply(params: schema.Reply, caller: Caller, connection: Connection) -> schema.Done:
        sizes.append(len(params.body))
        return schema.Done()

    async with serving(path, {"reply": reply}), connected(path) as peer:
        await peer.ask("reply", {"re": "x", "body": "AAAA" * (1024 * 1024 // 3 + 1)})
        assert "result" in await peer.answer()
    assert sizes[0] >= 1024 * 1024


async def test_a_slow_request_does_not_hold_up_a_quick_one_of_the_same_client(path: pathlib.Path) -> None:
    release = trio.Event()

    async def slow(params: Any, caller: Caller, connection: Connection) -> schema.Done:
        await release.wait()
        return schema.Done("slow")

    async with serving(path, {"wait": slow, "down": done}), connected(path) as peer:
        await peer.ask("wait", {"ids": []}, request_id=1)
        await peer.ask("down", request_id=2)
        assert (await peer.answer())["id"] == 2
        release.set()
        assert (await peer.answer())["id"] == 1


@pytest.mark.parametrize(
    ("problem", "reason", "hint", "exit_code"),
    [
        (CallError(2, "no-such-agent", "no agent worm", "did you mean worker?"), "no-such-agent", "did you mean", 2),
        (SessionLost("the link broke"), "broker-unreachable", "status", 8),
        (FleetTrioError("disk full"), "failed", "doctor", 3),
    ],
)
async def test_expected_failure_becomes_an_error_response_with_a_hint(
    path: pathlib.Path, problem: FleetTrioError, reason: str, hint: str, exit_code: int
) -> None:
    async def failing(params: Any, caller: Caller, connection: Connection) -> schema.Done:
        raise problem

    async with serving(path, {"down": failing}), connected(path) as peer:
        await peer.ask("down")
        error = (await peer.answer())["error"]
    assert error["message"] == str(problem)
    assert error["data"]["reason"] == reason
    assert hint in error["data"]["hint"]
    assert error["data"]["exit"] == exit_code


@pytest.mark.parametrize("problem", [ProtocolMisuse("secret"), ZeroDivisionError("secret"), RuntimeError("secret")])
async def test_unexpected_exception_is_logged_and_fails_only_its_request(
    path: pathlib.Path, problem: Exception
) -> None:
    async def buggy(params: Any, caller: Caller, connection: Connection) -> schema.Done:
        raise problem

    with capture_logs() as lines:
        async with serving(path, {"down": buggy, "doctor": done}), connected(path) as peer:
            await peer.ask("down", request_id=3)
            answer = await peer.answer()
            await peer.ask("doctor", request_id=4)
            assert (await peer.answer())["result"] == {"detail": "done"}
    data = answer["error"]["data"]
    assert (answer["id"], data["reason"], data["exit"]) == (3, "internal-error", 3)
    assert "log" in data["hint"]
    assert "secret" not in json.dumps(answer)
    assert [(line["event"], line["method"], line["exc_info"]) for line in lines] == [("internal error", "down", True)]


async def test_server_survives_an_exception_in_on_close(path: pathlib.Path) -> None:
    closed = trio.Event()

    async def on_close(connection: Connection) -> None:
        closed.set()
        raise ZeroDivisionError

    async with serving(path, {"down": done}, on_close=on_close):
        async with connected(path) as peer:
            await peer.ask("down")
            await peer.answer()
        with trio.fail_after(TIMEOUT_S):
            await closed.wait()
        async with connected(path) as peer:
            await peer.ask("down")
            assert "result" in await peer.answer()


@pytest.mark.parametrize(
    ("method", "params", "field"),
    [
        ("attach", {"pid": 2**63}, "pid"),
        ("attach", {"pid": -1}, "pid"),
        ("attach", {"name": "x" * 300}, "name"),
        ("attach", {"command": ["x" * 5000]}, "command"),
        ("send", {"to": ["a"] * 101, "body": ""}, "to"),
        ("send", {"to": ["a"], "body": "", "when": "never"}, "when"),
        ("wait", {"ids": [], "limit_s": -1}, "limit_s"),
        ("pull", {"wait_s": -1}, "wait_s"),
        ("pull", {"limit": 0}, "limit"),
        ("inbox", {"limit": 2**70}, "limit"),
    ],
)
async def test_a_parameter_out_of_bounds_is_named(
    path: pathlib.Path, method: str, params: dict[str, Any], field: str
) -> None:
    async with serving(path, {method: done}), connected(path) as peer:
        await peer.ask(method, params)
        error = (await peer.answer())["error"]
    assert error["message"].startswith(f"{method}: {field}")
    assert (error["code"], error["data"]["exit"]) == (-32602, 2)


@pytest.mark.parametrize(
    ("line", "code", "fragment"),
    [
        (b"this is not json", -32700, "JSON"),
        (b'{"jsonrpc":"2.0","id":1,"method":"down"', -32700, "JSON"),
        (b'{"jsonrpc":"2.0","id":1,"method":"do\xff\xfewn"}', -32700, "JSON"),
        (b"[" * 100_000, -32600, "batches"),
        (b'{"a":' * 100_000, -32600, "JSON-RPC"),
        (b'[{"jsonrpc":"2.0","id":1,"method":"down"}]', -32600, "batches"),
        (b'{"id":1,"method":"down"}', -32600, "jsonrpc"),
        (b'{"jsonrpc":"1.0","id":1,"method":"down"}', -32600, "2.0"),
        (b'{"jsonrpc":"2.0","id":1,"method":"down","more":1}', -32600, "more"),
        (b'{"jsonrpc":"2.0","id":1,"method":"dwn"}', -32601, "dwn"),
        (b'{"jsonrpc":"2.0","id":1,"method":"show","params":{}}', -32602, "id"),
        (b'{"jsonrpc":"2.0","id":1,"method":"show","params":{"id":5}}', -32602, "id"),
        (b'{"jsonrpc":"2.0","id":1,"method":"show","params":{"id":"x","extra":1}}', -32602, "extra"),
        (b'{"jsonrpc":"2.0","id":1,"method":"show","params":[]}', -32602, "show"),
        (b'{"jsonrpc":"2.0","id":1,"method":"reply","params":{"re":"x","body":"%%"}}', -32602, "body"),
        (b'{"jsonrpc":"2.0","id":1,"method":"show","params":{"id":' + b"[" * 100_000, -32700, "JSON"),
    ],
)
async def test_bad_request_gets_an_error_and_the_connection_continues(
    path: pathlib.Path, line: bytes, code: int, fragment: str
) -> None:
    async with serving(path, {"down": done, "show": done, "reply": done}), connected(path) as peer:
        await peer.stream.send_all(line + b"\n")
        error = (await peer.answer())["error"]
        assert error["code"] == code
        assert fragment in error["message"]
        assert error["data"]["hint"]
        assert error["data"]["exit"] == 2
        await peer.ask("down", request_id=9)
        assert (await peer.answer())["id"] == 9


async def test_misspelt_method_gets_a_suggestion(path: pathlib.Path) -> None:
    async with serving(path, {"down": done}), connected(path) as peer:
        await peer.ask("statsu")
        assert "status" in (await peer.answer())["error"]["data"]["hint"]


async def test_a_notification_is_carried_out_and_not_answered(path: pathlib.Path) -> None:
    ran = trio.Event()

    async def noted(params: Any, caller: Caller, connection: Connection) -> schema.Done:
        ran.set()
        return schema.Done()

    async with serving(path, {"down": noted, "doctor": done}), connected(path) as peer:
        await peer.stream.send_all(b'{"jsonrpc":"2.0","method":"down"}\n\n')
        with trio.fail_after(TIMEOUT_S):
            await ran.wait()
        await peer.ask("doctor", request_id=2)
        assert (await peer.answer())["id"] == 2


async def test_oversized_line_closes_only_that_connection(path: pathlib.Path) -> None:
    limits = Limits(line_bytes=100_000)
    async with serving(path, {"down": done}, limits=limits), connected(path) as other:
        async with connected(path) as peer:
            await peer.stream.send_all(b"x" * 200_000)
            error = (await peer.answer())["error"]
            assert "100000 bytes" in error["message"]
            assert await peer.line() is None
        await other.ask("down")
        assert "result" in await other.answer()


async def test_request_over_the_limit_is_refused_with_a_retry_delay(path: pathlib.Path) -> None:
    release = trio.Event()

    async def slow(params: Any, caller: Caller, connection: Connection) -> schema.Done:
        await release.wait()
        return schema.Done()

    async with serving(path, {"down": slow}, limits=Limits(in_flight=4)), connected(path) as peer:
        for number in range(5):
            await peer.ask("down", request_id=number)
        refused = await peer.answer()
        assert refused["id"] == 4
        assert refused["error"]["data"]["reason"] == "busy"
        assert refused["error"]["data"]["retry_ms"] > 0
        assert "1 s" in refused["error"]["data"]["hint"]
        release.set()
        assert {(await peer.answer())["id"] for _ in range(4)} == {0, 1, 2, 3}
        await peer.ask("down", request_id=5)
        assert "result" in await peer.answer()


async def test_connection_over_the_limit_is_refused_as_busy(path: pathlib.Path) -> None:
    async with serving(path, {"down": done}, admission=Admission(2)):
        async with connected(path) as one, connected(path) as two:
            for peer in (one, two):
                await peer.ask("down")
                await peer.answer()
            async with connected(path) as three:
                assert (await three.answer())["error"]["data"]["reason"] == "busy"
                assert await three.line() is None
        with trio.fail_after(TIMEOUT_S):
            while True:  # the daemon notices the disconnects asynchronously
                async with connected(path) as four:
                    await four.ask("down")
                    if "result" in await four.answer():
                        break


async def greet(peer, token=""):
    """Say hello, and return the reason if it is refused."""
    await peer.ask("hello", {"token": token})
    return (await peer.answer()).get("error", {}).get("data", {}).get("reason")


@pytest.mark.parametrize(
    ("tty", "token", "reason"), [("", OPERATOR, None), ("/dev/pts/9", "", None), ("", "", "busy"), ("", "x", "busy")]
)
async def test_full_socket_admits_the_operator_by_token_or_terminal(path, tty, token, reason):
    callers = CallerRules(
        uid=os.getuid(),
        human=HUMAN,
        entities=lambda: (),
        operator_hash=hash_token(OPERATOR),
        read=lambda pid: Process(pid, 0, tty),
    )
    async with serving(path, {"hello": hello}, callers=callers, admission=Admission(0)), connected(path) as peer:
        assert await greet(peer, token) == reason


async def test_clients_that_send_nothing_do_not_keep_the_operator_out(path):
    admission = Admission(2)
    async with serving(path, {"hello": hello}, admission=admission), AsyncExitStack() as stack:
        for _ in range(3 * admission.undecided):
            await stack.enter_async_context(connected(path))
        assert await greet(await stack.enter_async_context(connected(path)), OPERATOR) is None


@pytest.mark.parametrize(("method", "is_admitted"), [("hook", True), ("hook.wait", False)])
async def test_full_socket_admits_a_hook_event_but_no_waiting_hook(path, method, is_admitted):
    async with serving(path, {"hello": hello}, admission=Admission(0)), connected(path) as peer:
        await peer.stream.send_all(hook._request(method, "claude", b"{}", "0"))
        assert ("result" in await peer.answer()) == is_admitted


async def test_operator_quota_is_bounded_and_refusal_is_reported_for_a_while(path, monkeypatch):
    admission = Admission(0)
    async with serving(path, {"hello": hello}, admission=admission), AsyncExitStack() as stack:
        peers = (await stack.enter_async_context(connected(path)) for _ in range(admission.operator.limit + 1))
        assert [await greet(peer, OPERATOR) async for peer in peers] == [None] * admission.operator.limit + ["busy"]
    assert [(check.ok, check.reason) for check in admission.checks()] == [(False, "connections-refused")]
    later = time.monotonic() + REPORT_S
    patch_in_module(monkeypatch, admission_module, time, monotonic=lambda: later)
    assert admission.checks() == []


def test_ordinary_clients_leave_the_last_descriptors_to_the_daemon(monkeypatch):
    patch_in_thread(monkeypatch, resource, "getrlimit", lambda _: (1_024, 4_096))
    admission = Admission()
    has_room = [bool(admission.ordinary(fd, is_token_only=False)) for fd in (767, 768, 1_023, 1_024)]
    assert has_room == [True, False, False, True]


def test_client_waits_for_room_in_the_backlog(path, monkeypatch):
    path.parent.mkdir()
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(str(path), family=socket.AF_UNIX, backlog=0))
        stack.enter_context(link.open_socket(path, socket.socket))
        patch_in_module(monkeypatch, link, time, sleep=lambda _: stack.enter_context(listener.accept()[0]))
        assert stack.enter_context(link.open_socket(path, socket.socket)).getpeername() == str(path)


async def test_responses_stay_whole_behind_one_that_the_socket_takes_in_part(path):
    async def body(params, caller, connection):
        return schema.Body("m", b"x" * int(params.id), "")

    sizes = [600_000, 3, 300_000, 3, 3]
    async with serving(path, {"body": body}), connected(path) as peer:
        for number, size in enumerate(sizes):
            await peer.ask("body", {"id": str(size)}, request_id=number)
            await trio.testing.wait_all_tasks_blocked()
        answers = {answer["id"]: answer["result"]["body"] for answer in [await peer.answer() for _ in sizes]}
    assert answers == {number: "eHh4" * (size // 3) for number, size in enumerate(sizes)}


async def test_client_that_stops_reading_is_dropped_without_blocking_others(path: pathlib.Path) -> None:
    closed = trio.Event()

    async def large(params: Any, caller: Caller, connection: Connection) -> schema.Body:
        return schema.Body("m", b"x" * 500_000, "")

    async def on_close(connection: Connection) -> None:
        closed.set()

    limits = Limits(write_s=0.3, outbox=2)
    async with (
        serving(path, {"body": large, "down": done}, limits=limits, on_close=on_close),
        connected(path) as stuck,
        connected(path) as other,
    ):
        with contextlib.suppress(trio.BrokenResourceError):  # it may be dropped before its last request
            for number in range(20):
                await stuck.ask("body", {"id": "x"}, request_id=number)
        await other.ask("down")
        assert "result" in await other.answer()
        with trio.fail_after(TIMEOUT_S):
            await closed.wait()
        await other.ask("down")
        assert "result" in await other.answer()


async def test_disconnect_cancels_requests_before_on_close_runs(path: pathlib.Path) -> None:
    events: list[str] = []
    waiting, closed = trio.Event(), trio.Event()

    async def slow(params: Any, caller: Caller, connection: Connection) -> schema.Done:
        waiting.set()
        try:
            await trio.sleep_forever()
        finally:
            events.append(f"cancelled {connection.session}")
        raise AssertionError

    async def on_close(connection: Connection) -> None:
        await trio.lowlevel.checkpoint()
        events.append(f"closed {connection.session}")
        closed.set()

    async with serving(path, {"down": slow}, on_close=on_close):
        async with connected(path) as peer:
            await peer.ask("down")
            with trio.fail_after(TIMEOUT_S):
                await waiting.wait()
        with trio.fail_after(TIMEOUT_S):
            await closed.wait()
    assert [event.split()[0] for event in events] == ["cancelled", "closed"]
    assert events[0].split()[1] == events[1].split()[1]


async def test_on_close_runs_at_shutdown(path: pathlib.Path) -> None:
    closed: list[str] = []

    async def on_close(connection: Connection) -> None:
        await trio.lowlevel.checkpoint()
        closed.append(connection.session)

    async with connected_after_serving(path, on_close) as peer:
        await peer.ask("down")
        await peer.answer()
    assert len(closed) == 1


@asynccontextmanager
async def connected_after_serving(
    path: pathlib.Path, on_close: Callable[[Connection], Awaitable[None]]
) -> AsyncIterator[Peer]:
    """Yield a client that stays connected while the server shuts down."""
    async with serving(path, {"down": done}, on_close=on_close):
        peer = Peer(await trio.open_unix_socket(path))
        yield peer
    assert await peer.line() is None
    await peer.stream.aclose()


async def test_pid_comes_from_the_kernel_and_the_token_from_hello(path: pathlib.Path) -> None:
    async with serving(path, {"hello": hello}), connected(path) as peer:
        await peer.ask("hello")
        unidentified = (await peer.answer())["result"]
        assert unidentified["pid"] == os.getpid()
        assert "token" in unidentified["caller_problem"]
        await peer.ask("hello", {"token": OPERATOR})
        operator = (await peer.answer())["result"]
        assert (operator["caller"], operator["is_person"], operator["gid"]) == ("human", True, HUMAN)


async def test_hello_completes_before_pipelined_requests(path: pathlib.Path) -> None:
    """Trio schedules tasks in random order, so repeat twenty times to rule out a pass by chance."""
    callers: list[str] = []

    async def down(params: schema.Empty, caller: Caller, connection: Connection) -> schema.Done:
        callers.append(caller.name)
        return schema.Done("done")

    requests = [{"id": 1, "method": "hello", "params": {"token": OPERATOR}}, {"id": 2, "method": "down", "params": {}}]
    data = b"".join(json.dumps({"jsonrpc": "2.0", **line}).encode() + b"\n" for line in requests)
    async with serving(path, {"hello": hello, "down": down}):
        for _ in range(20):
            async with connected(path) as peer:
                await peer.stream.send_all(data)
                assert [(await peer.answer())["id"] for _ in requests] == [1, 2]
    assert callers == ["human"] * 20


async def test_another_users_process_has_no_identity(path: pathlib.Path) -> None:
    async with serving(path, {"hello": hello}, callers=rules(uid=os.getuid() + 1)), connected(path) as peer:
        await peer.ask("hello", {"token": OPERATOR})
        welcome = (await peer.answer())["result"]
        assert welcome["caller"] == ""
        assert str(os.getuid()) in welcome["caller_problem"].split()


async def test_socket_is_private_and_removed_at_shutdown(path: pathlib.Path) -> None:
    path.parent.mkdir(mode=0o755)
    async with serving(path, {}):
        assert mode_of(path) == 0o600
        assert mode_of(path.parent) == 0o700
    assert not is_socket(path)


def is_socket(path: pathlib.Path) -> bool:
    return path.is_socket()


def mode_of(path: pathlib.Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


async def test_stale_socket_is_replaced(path: pathlib.Path) -> None:
    path.parent.mkdir(mode=0o700)
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    async with serving(path, {"down": done}), connected(path) as peer:
        await peer.ask("down")
        assert "result" in await peer.answer()


async def test_socket_of_a_running_daemon_is_left_alone(path: pathlib.Path) -> None:
    async with serving(path, {"down": done}):
        with pytest.raises(FleetTrioError) as refused:
            await serve(path, {}, rules())
        assert "fleettrio down" in refused.value.hint
        async with connected(path) as peer:
            await peer.ask("down")
            assert "result" in await peer.answer()


@pytest.mark.parametrize("removed", ["file", "folder"])
async def test_removed_socket_is_bound_again(path, monkeypatch, removed):
    monkeypatch.setattr("fleettrio.daemon.socket.listener._REBIND_S", 0.01)
    async with serving(path, {"down": done}), connected(path) as earlier:
        await earlier.ask("down")
        await earlier.answer()
        path.unlink()
        if removed == "folder":
            path.parent.rmdir()
        with trio.fail_after(TIMEOUT_S):
            while not is_socket(path):  # noqa: ASYNC110  nothing signals a new file
                await trio.sleep(0.01)
        assert (mode_of(path), mode_of(path.parent)) == (0o600, 0o700)
        async with connected(path) as later:
            for peer in (earlier, later):
                await peer.ask("down")
                assert "result" in await peer.answer()
    assert not is_socket(path)


@pytest.mark.parametrize("obstacle", ["deleted home", "replaced file", "symlinked folder"])
async def test_socket_is_not_bound_again_over_an_obstacle(path, autojump_clock, obstacle):
    path = path.parent / "run" / path.name
    home = path.parent.parent
    async with serving(path, {}):
        shutil.rmtree(home)
        if obstacle == "replaced file":
            path.parent.mkdir(parents=True)
            path.write_text("precious")
        elif obstacle == "symlinked folder":
            home.mkdir()
            path.parent.symlink_to(home)
        await trio.sleep(10)
        assert not is_socket(path)
    assert home.exists() == (obstacle != "deleted home")
    assert path.exists() == (obstacle == "replaced file")


def test_regular_file_at_the_socket_path_is_left_alone(path: pathlib.Path) -> None:
    path.parent.mkdir(mode=0o700)
    path.write_text("precious")
    with pytest.raises(FleetTrioError) as refused:
        trio.run(serve, path, {}, rules())
    assert f"mv {path} " in refused.value.hint
    assert path.read_text() == "precious"


async def test_symlinked_socket_directory_is_refused(path: pathlib.Path) -> None:
    target = path.parent.parent / "elsewhere"
    target.mkdir()
    path.parent.symlink_to(target)
    with pytest.raises(FleetTrioError) as refused:
        await serve(path, {}, rules())
    assert str(path.parent) in str(refused.value).split()


@pytest.mark.parametrize(
    ("step", "error"),
    [
        ("listener.peer_of", OSError),
        ("auth.callers.CallerRules.lineage", ValueError),
        ("connection.ConnectionHandler.read", KeyError),
    ],
)
async def test_a_failure_outside_a_request_closes_only_that_connection(path, monkeypatch, step, error):
    def fail(*_):
        raise error

    async with serving(path, {"down": done}):
        with monkeypatch.context() as patch:
            patch.setattr(f"fleettrio.daemon.socket.{step}", fail)
            async with connected(path) as peer:
                assert await peer.line() is None
        async with connected(path) as peer:
            await peer.ask("down")
            assert "result" in await peer.answer()


# --- the token socket


@asynccontextmanager
async def serving_tokens(path: pathlib.Path, agents: list[Entity], limits: Limits) -> AsyncIterator[None]:
    async def forever(*_: Any) -> None:
        await trio.sleep_forever()

    callers = CallerRules(uid=os.getuid() + 1, human=HUMAN, entities=lambda: agents, read=lambda _pid: None)
    methods = {"hello": hello, "pull": forever}
    async with trio.open_nursery() as nursery:
        await nursery.start(functools.partial(serve, path, methods, callers, limits=limits, is_token_only=True))
        yield
        nursery.cancel_scope.cancel()


async def test_token_socket_drops_silent_and_revoked_clients(path: pathlib.Path) -> None:
    agents, shared = [Entity(gid="g", name="box", salt=b"", token_hash=hash_token("t"))], path.parent / "shared/t.sock"
    async with serving_tokens(shared, agents, Limits(token_s=0.1)), connected(shared) as agent:
        await agent.ask("hello", {"token": "t"})
        assert (await agent.answer())["result"]["caller"] == "box"
        async with connected(shared) as silent:
            assert await silent.line() is None
        await agent.ask("pull")
        await agent.ask("hello", {"token": "t"})
        assert "result" in await agent.answer()
        agents.clear()
        assert await agent.line() is None


async def test_token_socket_replaces_a_symlink_without_following_it(path: pathlib.Path) -> None:
    shared, target = path.parent / "shared/t.sock", path.parent.parent / "private"
    shared.parent.mkdir(parents=True)
    target.touch(0o600)
    shared.symlink_to(target)
    async with serving_tokens(shared, [], Limits()):
        modes = [stat.S_IMODE(each.lstat().st_mode) for each in (path.parent, shared.parent, shared, target)]
        assert modes == [0o700, 0o755, 0o666, 0o600]
    assert list(path.parent.rglob("*")) == [shared.parent]
