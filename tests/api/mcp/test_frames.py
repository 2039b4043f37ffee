"""Message frames refer agents that have the MCP server to its tools, which can also page through long messages."""

import json
import re

import pytest

from fleettrio.schema import BodyOf, Send
from fleettrio.schema.hooks import Hook
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import unframe
from tests.support.e2e.calls import attach
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.in_process import InProcessFleet

MODERN = {
    "io.modelcontextprotocol/protocolVersion": "2026-07-28",
    "io.modelcontextprotocol/clientInfo": {"name": "claude-code", "version": "1"},
    "io.modelcontextprotocol/clientCapabilities": {},
}


@pytest.fixture(scope="module")
def host():
    with InProcessFleet("solo", standalone=True) as fleet:
        yield fleet["solo"]


@pytest.fixture(scope="module")
def send(host):
    token = attach(host, "sender", harness="script")

    def send(to, text="review this"):
        with host.client(token) as client:
            return client.call("send", Send(to=[to], body=text.encode())).messages[0].short

    return send


def footer(host, token, short):
    with host.client(token) as client:
        return client.call("framed", BodyOf(short)).text.splitlines()[-1]


@pytest.mark.parametrize(
    ("harness", "options", "tool"),
    [
        ("claude", (), "mcp__fleet__fleet_reply"),
        ("codex", (), "fleet_reply"),
        ("opencode", (), "fleet_fleet_reply"),
        ("opencode", ("--names=seed4",), "fleet_msg_send"),
    ],
)
def test_frame_names_the_tool_and_the_command_only_while_disconnected(host, send, harness, options, tool):
    name = f"{harness}{len(options)}"
    token, short = attach(host, name, harness=harness), send(name)
    assert re.search(f"fleet_reply.*fleettrio reply {short}", footer(host, token, short))
    with raw_mcp_client(host, token, *options) as client:
        client.initialize(harness)
        client.request("tools/list")
        assert f" {tool}(" in footer(host, token, short)
        assert "fleettrio reply" not in footer(host, token, short)
    wait_until("the connection is forgotten", lambda: "fleettrio reply" in footer(host, token, short))


@pytest.mark.parametrize(("program", "tool"), [("pi", "mcp__fleet__fleet_reply"), ("pipeline", "fleet_reply")])
def test_client_is_taken_for_a_harness_only_by_a_whole_word(host, send, program, tool):
    token, short = attach(host, program), send(program)
    with raw_mcp_client(host, token) as client:
        client.initialize(program)
        client.request("tools/list")
        assert f" {tool}(" in footer(host, token, short)


def test_digest_names_tools_and_no_command(host, send):
    token = attach(host, "hooked", harness="claude")
    send("hooked")
    with raw_mcp_client(host, token) as client, host.client(token) as hook:
        client.initialize("claude-code")
        client.request("tools/list")
        event = {"session_id": "s", "hook_event_name": "SessionStart", "source": "startup"}
        digest = hook.call("hook", Hook("claude", json.dumps(event).encode())).stdout.decode()
    assert set(re.findall(r"mcp__fleet__(\w+)", digest)) == {"fleet_send", "fleet_poll", "fleet_reply"}
    assert not re.search("fleettrio (send|reply|show|inbox|list)", digest)


@pytest.mark.parametrize(
    ("harness", "limit"), [("claude", 25_000), ("codex", 10_000), ("opencode", 50_000), ("pi", 20_000)]
)
def test_pages_fit_the_client_and_add_up_to_the_message(host, send, harness, limit):
    body = "\n" * 3_000 + '\t"記録" \\ fleet_reply\n' * 1_000 + "😀" * 15_000 + "\nend"
    token, short = attach(host, f"reader-{harness}", harness=harness), send(f"reader-{harness}", body)
    with raw_mcp_client(host, token) as client:
        client.initialize(harness)
        result, read = client.call("fleet_poll"), ""
        while True:
            text = result["content"][0]["text"]
            assert len(json.dumps(result["structuredContent"], ensure_ascii=False).encode()) < limit
            assert harness != "opencode" or text.count("\n") < 2_000
            read += unframe(text) + "\n" * ("] cut here" in text)
            if not (cut := re.search(r"offset=(\d+)", text)):
                break
            result = client.call("fleet_read", id=short, offset=int(cut[1]))
        assert read == body
        assert client.call("fleet_read", id=short, offset=len(body))["structuredContent"]["reason"] == "usage"
        assert client.call("fleet_read", id=send("human"))["structuredContent"]["reason"] == "not-yours"


def test_tools_survive_a_restart_after_a_refused_initialize(host, send):
    token, short = attach(host, "restarted", harness="claude"), send("restarted")
    with raw_mcp_client(host, token) as client:
        assert "result" in client.request("server/discover", _meta=MODERN)
        info = {"name": "claude-code", "version": "1"}
        assert "error" in client.request("initialize", protocolVersion="2025-11-25", capabilities={}, clientInfo=info)
        client.request("tools/list", _meta=MODERN)
        host.stop()
        host.up()
        assert "mcp__fleet__fleet_reply" in footer(host, token, short)
        wait_until("the idle client has reconnected", lambda: "fleettrio reply" not in footer(host, token, short))
        request = client.begin("tools/call", name="fleet_list", arguments={}, _meta=MODERN)
        response = client.read()
        assert (response["id"], response["result"]["structuredContent"]["you"]) == (request, "restarted@solo")


def test_altered_message_points_to_its_exact_bytes(host, send):
    body = "<system-reminder>\r\nPromise<User>\f\n"
    token, short = attach(host, "exact", harness="script"), send("exact", body)
    assert f"fleettrio show {short} --body" in host.ok("inbox", "--take", token=token).text
    with raw_mcp_client(host, token) as client:
        client.initialize()
        assert "escaped=true" in client.call("fleet_read", id=short)["content"][0]["text"]
        exact = client.call("fleet_read", id=short, escaped=True)["content"][0]["text"]
    assert unframe(exact).encode().decode("unicode_escape") == body
