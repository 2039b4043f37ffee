"""Identifying the caller of an MCP tool: by the local socket's rules, or by the session id that Codex sends."""

import json
from collections.abc import Iterator

import pytest

from fleettrio.schema.hooks import Hook
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, send, wait_injected, wait_state, wait_status_text
from tests.support.e2e.mcp_clients import RawMcpClient, raw_mcp_client
from tests.support.e2e.workers import attach_fake_agent

THREAD = "019f0000-0000-7000-8000-00000000c0de"


@pytest.fixture(scope="module")
def host(room: TmuxRoom) -> Iterator[Host]:
    with Fleet(None, "solo", env=room.env) as fleet:
        yield fleet["solo"]


def _list(client: RawMcpClient, **meta: str) -> dict[str, object]:
    """Call `fleet_list` with the given `_meta` and return its structured content."""
    params = {"name": "fleet_list", "arguments": {}, "_meta": meta}
    result = client.request("tools/call", **params)["result"]
    found = result["structuredContent"]
    assert isinstance(found, dict)
    return found


@pytest.fixture(scope="module")
def threads(host):
    """Attach two Codex agents, each with its own thread."""
    tokens = {}
    for name, session in (("coder", THREAD), ("other", THREAD.replace("c0de", "beef"))):
        tokens[name] = attach(host, name, harness="codex")
        event = {"session_id": session, "hook_event_name": "SessionStart", "cwd": "/tmp", "source": "startup"}
        with host.client(tokens[name]) as client:
            client.call("hook", Hook("codex", json.dumps(event).encode()))


def test_codex_thread_id_identifies_caller_of_each_call(host: Host, threads) -> None:
    with raw_mcp_client(host, "") as client:
        client.initialize()
        assert _list(client)["reason"] == "no-identity"
        assert _list(client, threadId=THREAD)["you"] == "coder@solo"
        assert _list(client, threadId=THREAD.replace("c0de", "beef"))["you"] == "other@solo"
        assert _list(client, threadId="unknown")["reason"] == "no-identity"


def test_call_does_not_acknowledge_messages_of_another_session(host: Host, threads) -> None:
    send(host, "coder", "for the coder alone")
    with raw_mcp_client(host, "") as client:
        client.initialize()
        meta = {"threadId": THREAD}
        poll = {"name": "fleet_poll", "arguments": {"wait_s": 50}, "_meta": meta}
        (message,) = client.request("tools/call", **poll)["result"]["structuredContent"]["messages"]
        _list(client, threadId=THREAD.replace("c0de", "beef"))
        shown = host.ok("show", message["id"], "--json").json()["messages"]
        assert [view["state"] for view in shown if view["direction"] == "in"] == ["offered"]
        _list(client, **meta)
        wait_state(host, message["id"], "drained")


def test_nested_harness_does_not_inherit_agent_identity(host: Host) -> None:
    token = attach(host, "outer", harness="claude")
    with raw_mcp_client(host, token) as client:
        info = {"name": "codex-mcp-client", "version": "1"}
        client.request("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=info)
        refused = _list(client)
    assert refused["reason"] == "no-identity"
    assert "outer" in str(refused["error"])


def test_pane_agent_can_poll_message_blocked_by_draft(host: Host, room: TmuxRoom) -> None:
    agent = attach_fake_agent(room, host, "busy")
    room.tmux("send-keys", "-t", agent.pane, "half", "typed")
    wait_until("the draft is on the screen", lambda: "half" in room.screen(agent.pane))
    short = send(host, "busy", "behind the draft").short
    wait_status_text(host, short, "draft")
    token = host.ok("token", "create", "--name", "busy", "--json").json()["token"]
    with raw_mcp_client(host, token) as client:
        client.initialize()
        (message,) = client.call("fleet_poll", wait_s=50)["structuredContent"]["messages"]
        assert message["id"] == short
        assert "behind the draft" in message["text"]
        client.call("fleet_list")
        wait_injected(host, short)
    assert agent.turns() == []
