"""The `fleettrio mcp` shim: it starts quickly, survives daemon restarts and responds to every request."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from fleettrio.integrations.mcp_offline import DAEMON_STOPPED
from fleettrio.integrations.mcp_shim import HOLD_S, LINE_LIMIT
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, END_S, Host, clean_environment
from tests.support.e2e.calls import attach
from tests.support.e2e.mcp_clients import RawMcpClient, raw_mcp_client, sdk_client, tool_data


@pytest.fixture(scope="module")
def fleet() -> Iterator[Fleet]:
    with Fleet(None, "solo") as fleet:
        yield fleet


@pytest.fixture(scope="module")
def token(fleet: Fleet) -> str:
    return attach(fleet["solo"], "bot")


@pytest.fixture
def running_host(fleet: Fleet) -> Iterator[Host]:
    """Return the host, and start its daemon again if the test stops it."""
    yield fleet["solo"]
    if not fleet["solo"].is_up:
        fleet["solo"].up()


@pytest.fixture
def stopped_host(running_host: Host, token: str) -> Host:
    """Return the host with its daemon stopped. Depends on `token` so that the agent is attached first."""
    running_host.kill()
    return running_host


@pytest.fixture
def shim(running_host: Host, token: str) -> Iterator[RawMcpClient]:
    with raw_mcp_client(running_host, token) as client:
        client.initialize()
        yield client


def test_shim_imports_no_heavy_modules() -> None:
    script = (
        "import sys; sys.argv = ['fleettrio', 'mcp', '--help']\n"
        "from fleettrio.__main__ import main\n"
        "try: main()\nexcept SystemExit: print(sorted(sys.modules))"
    )
    done = subprocess.run([sys.executable, "-c", script], env=clean_environment(), capture_output=True, text=True)
    loaded = set(done.stdout.partition("[")[2].replace("'", "").rstrip("]\n").split(", "))
    assert "fleettrio.integrations.mcp_shim" in loaded
    heavy = {"click", "msgspec", "rich", "trio", "mcp", "asyncio", "subprocess", "platformdirs", "typing_extensions"}
    assert loaded & heavy == set()


def test_call_fails_while_daemon_is_down_and_works_after_restart(fleet: Fleet, shim: RawMcpClient) -> None:
    host = fleet["solo"]
    assert shim.call("fleet_list")["structuredContent"]["you"] == "bot@solo"
    host.kill()
    offline = shim.call("fleet_list")
    assert offline["isError"]
    assert "fleettrio up" in offline["content"][0]["text"]
    host.up()
    assert shim.call("fleet_list")["structuredContent"]["you"] == "bot@solo"


@pytest.mark.real_exec
def test_shim_peak_memory_is_at_most_16_mib(fleet: Fleet, shim: RawMcpClient) -> None:
    shim.call("fleet_list")
    shim.call("fleet_send", to="nobody", text="x" * 100_000)
    status = Path(f"/proc/{shim.process.pid}/status").read_text()
    peak_kib = next(int(line.split()[1]) for line in status.splitlines() if line.startswith("VmHWM"))
    assert peak_kib <= 16 * 1024


def test_a_call_with_unknown_outcome_is_an_error_and_is_not_repeated(fleet, shim):
    fleet["solo"].freeze()
    sending = shim.begin("tools/call", name="fleet_send", arguments={"to": "human", "text": "x"})
    shim.call("fleet_send", text="x" * LINE_LIMIT)  # refused by the shim, which has forwarded the first call by then
    fleet["solo"].kill()
    response = shim.read()
    assert response["id"] == sending
    assert response["result"]["isError"]
    assert response["result"]["content"][0]["text"] == DAEMON_STOPPED


def test_refused_connection_is_reported_with_daemon_error(running_host: Host) -> None:
    with raw_mcp_client(running_host, "t" * 300) as client:
        refused = client.call("fleet_list")
        assert refused["isError"]
        assert "256" in refused["content"][0]["text"]
        assert client.call("fleet_list") == refused


def test_tools_list_waits_for_starting_daemon(fleet: Fleet, shim: RawMcpClient) -> None:
    fleet["solo"].kill()
    request = shim.begin("tools/list")
    fleet["solo"].up()
    response = shim.read()
    assert response["id"] == request
    assert response["result"]["tools"]


def test_line_over_limit_is_refused_and_shorter_line_is_forwarded(shim: RawMcpClient) -> None:
    refused = shim.call("fleet_send", to="nobody", text="x" * LINE_LIMIT)
    assert refused["isError"]
    assert str(LINE_LIMIT) in refused["content"][0]["text"]
    too_long = shim.call("fleet_send", to="nobody", text="x" * (LINE_LIMIT // 3))
    assert too_long["structuredContent"]["reason"] == "oversize"  # this reason comes from the daemon, not the shim


@pytest.mark.parametrize("daemon", ["up", "down"])
def test_invalid_lines_get_same_errors_with_and_without_daemon(fleet: Fleet, shim: RawMcpClient, daemon: str) -> None:
    if daemon == "down":
        fleet["solo"].kill()
    lines = {
        b"not json": (None, -32700),
        b"\xff\xfe": (None, -32700),
        b'{"id": 7}': (7, -32600),
        b"[1]": (None, -32600),
        b'{"id":8,"method":"tools/list"}': (8, -32600),
        b'{"jsonrpc":"1.0","id":9,"method":"tools/list"}': (9, -32600),
        b'{"jsonrpc":"2.0","id":10,"method":5}': (10, -32600),
        b'{"jsonrpc":"2.0","id":11,"method":"resources/list"}': (11, -32601),
    }
    for line, expected in lines.items():
        shim.send(line + b"\n")
        response = shim.read()
        assert (response["id"], response["error"]["code"]) == expected, line
    assert shim.call("fleet_list").get("isError", False) is (daemon == "down")


@pytest.mark.parametrize("daemon", ["up", "down"])
def test_request_with_invalid_id_is_refused_not_treated_as_notification(
    fleet: Fleet, shim: RawMcpClient, daemon: str
) -> None:
    if daemon == "down":
        fleet["solo"].kill()
    for invalid_id in ("1.5", "1.0", "true", "null", "{}", "[1]"):
        shim.send(b'{"jsonrpc":"2.0","id":%s,"method":"tools/list"}\n' % invalid_id.encode())
        response = shim.read()
        assert (response["id"], response["error"]["code"]) == (None, -32600), invalid_id
    shim.send(b'{"jsonrpc":"2.0","id":null,"error":{"code":-32600,"message":"what?"}}\n')
    assert shim.request("ping")["result"] == {}


def test_a_line_is_not_forwarded_to_a_daemon_that_has_died(fleet, shim):
    shim.request("ping")
    shim.process.send_signal(signal.SIGSTOP)  # it will see the line and the disconnection together
    os.waitid(os.P_PID, shim.process.pid, os.WSTOPPED)
    fleet["solo"].kill()
    shim.send(b'{"id": "invalid"}\n')
    shim.begin("tools/call", name="fleet_list", arguments={})
    shim.process.send_signal(signal.SIGCONT)
    assert shim.read()["id"] == "invalid"
    assert shim.read()["result"]["content"][0]["text"] != DAEMON_STOPPED


def test_client_started_before_daemon_gets_tools_that_work_once_it_starts(stopped_host: Host, token: str) -> None:
    with raw_mcp_client(stopped_host, token) as client:
        started = time.monotonic()
        assert client.request("server/discover")["error"]["code"] == -32601
        info = {"name": "test", "version": "1"}
        hello = client.request("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=info)["result"]
        client.send(b'{"jsonrpc":"2.0","method":"notifications/initialized"}\n')
        offline_tools = client.request("tools/list")["result"]["tools"]
        assert time.monotonic() - started < 2 * HOLD_S + 30, "the requests waited too long for the daemon"
        assert hello["protocolVersion"] == "2025-06-18"
        assert "`fleettrio up`" in hello["instructions"]
        offline = client.call("fleet_list")
        assert offline["isError"]
        assert "`fleettrio up`" in offline["content"][0]["text"]
        stopped_host.up()
        request = client.begin("tools/call", name="fleet_list", arguments={})
        received = [client.read(), client.read()]
        assert {"jsonrpc": "2.0", "method": "notifications/tools/list_changed"} in received
        (response,) = [message for message in received if message.get("id") == request]
        assert response["result"]["structuredContent"]["you"] == "bot@solo"
        assert client.request("tools/list")["result"]["tools"] == offline_tools


async def test_sdk_client_can_start_before_daemon(stopped_host: Host, token: str) -> None:
    async with sdk_client(stopped_host, token, "--names", "seed4") as client:
        names = [tool.name for tool in (await client.list_tools()).tools]
        assert (names[0], names[-1]) == ("fleet_send", "session_wake")
        stopped_host.up()
        assert tool_data(await client.call_tool("fleet_list", {}))["you"] == "bot@solo"


@pytest.mark.parametrize("how", ["term", "eof"])
def test_shim_exits_on_eof_and_sigterm(fleet: Fleet, token: str, how: str) -> None:
    with raw_mcp_client(fleet["solo"], token) as client:
        if how == "term":
            client.process.send_signal(signal.SIGTERM)
        else:
            assert client.process.stdin is not None
            client.process.stdin.close()
        assert client.process.wait(END_S) in (0, -signal.SIGTERM)


def test_unknown_option_prints_usage() -> None:
    done = subprocess.run([*COMMAND, "mcp", "--nmaes"], env=clean_environment(), capture_output=True, text=True)
    assert done.returncode == 2
    assert "--names compat" in done.stderr
    assert json.dumps(done.stdout) == '""'


async def test_waiting_call_sends_progress_notifications(running_host: Host, token: str) -> None:
    updates: list[tuple[float, float | None]] = []

    async def on_progress(progress: float, total: float | None, message: str | None) -> None:
        updates.append((progress, total))

    async with sdk_client(running_host, token) as client:
        again = await client.call_tool("fleet_poll", {"wait_s": 9}, progress_callback=on_progress)
    assert tool_data(again)["messages"] == []
    assert updates == [(5.0, 9.0)]
