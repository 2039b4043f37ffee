"""Call the MCP tools with the SDK's client through `fleettrio mcp`, and check their effects on the other host."""

import functools
from pathlib import Path
from typing import Any

import pytest
import trio

from fleettrio.daemon.mcp.formatting import POLL_AGAIN
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import unframe
from fleettrio.transports.text.sanitise import clean
from tests.support.api.hints import HAVE_A_TOOL
from tests.support.e2e.mcp_clients import HANDSHAKES, raw_mcp_client, sdk_client, tool_data, tool_error
from tests.support.repositories import Repo

DEFAULT_TOOLS = [
    "fleet_send",
    "fleet_poll",
    "fleet_reply",
    "fleet_cancel",
    "fleet_files",
    "fleet_read",
    "fleet_ask",
    "fleet_answer",
    "fleet_list",
    "fleet_trace",
    "fleet_spawn",
    "claim",
    "fleet_fetch",
    "fleet_stop",
]


AGENTS = (("lead", "alpha", "beta"), ("scout", "alpha", "beta"), ("worker", "beta", "alpha"), ("w2", "beta", "alpha"))
"""Each agent's name, its host and the other host."""


@pytest.fixture(scope="module")
def tokens(fleet: Fleet) -> dict[str, str]:
    """Attach four pull agents and return their tokens: `lead` and `scout` on alpha, `worker` and `w2` on beta."""
    found = {}
    for name, host in {"lead": "alpha", "scout": "alpha", "worker": "beta", "w2": "beta"}.items():
        role = ["--role", "lead"] if name == "lead" else ["--role", "worker"] if name == "worker" else []
        found[name] = str(fleet[host].ok("attach", "--name", name, *role, "--json").json()["token"])
    for name, host, other in AGENTS:
        wait_until(f"{other} sees {name}", functools.partial(fleet[other].agent, f"{name}@{host}"))
    return found


@pytest.mark.parametrize("handshake", HANDSHAKES)
async def test_both_handshakes_list_tools_and_identify_caller(
    fleet: Fleet, tokens: dict[str, str], handshake: str
) -> None:
    async with sdk_client(fleet["alpha"], tokens["scout"], handshake=handshake) as client:
        tools = (await client.list_tools()).tools
        assert [tool.name for tool in tools] == DEFAULT_TOOLS
        assert [tool.name for tool in tools if tool.annotations and tool.annotations.read_only_hint] == [
            "fleet_read",
            "fleet_list",
            "fleet_trace",
        ]
        listing = tool_data(await client.call_tool("fleet_list", {}))
    assert listing["you"] == "scout@alpha"
    assert {"name": "worker@beta", "status": "idle", "role": "worker"} in listing["agents"]


@pytest.mark.parametrize("handshake", HANDSHAKES)
async def test_fleet_send_delivers_to_other_host(fleet: Fleet, tokens: dict[str, str], handshake: str) -> None:
    async with sdk_client(fleet["alpha"], tokens["lead"], handshake=handshake) as client:
        sent = tool_data(await client.call_tool("fleet_send", {"to": "worker", "text": f"look at this, {handshake}"}))[
            "sent"
        ]
        unknown = tool_error(await client.call_tool("fleet_send", {"to": "wroker", "text": "hello"}))
    assert sent[0]["to"] == "worker@beta"
    taken = fleet["beta"].ok("inbox", "--take", "--wait", "50", "--json", token=tokens["worker"]).json()
    assert [(m["short"], m["text"]) for m in taken["messages"]] == [(sent[0]["id"], f"look at this, {handshake}")]
    assert unknown["reason"] == "no-such-recipient"
    assert "worker" in unknown["hint"]


async def test_unidentified_client_can_list_tools_and_gets_hint_on_call(fleet: Fleet) -> None:
    async with sdk_client(fleet["alpha"], "") as client:
        assert [tool.name for tool in (await client.list_tools()).tools] == DEFAULT_TOOLS
        refused = tool_error(await client.call_tool("fleet_list", {}))
    assert refused["reason"] == "no-identity"
    assert refused["hint"]


async def test_next_call_acknowledges_polled_messages(fleet: Fleet, tokens: dict[str, str]) -> None:
    short = fleet["beta"].ok("send", "scout@alpha", "one", "--json", token=tokens["w2"]).json()["messages"][0]["short"]

    def state() -> str:
        rows = fleet["alpha"].ok("inbox", "--all", "--json", token=tokens["scout"]).json()["messages"]
        return next(str(row["state"]) for row in rows if row["short"] == short)

    async with sdk_client(fleet["alpha"], tokens["scout"]) as client:
        polled = tool_data(await client.call_tool("fleet_poll", {"wait_s": 50, "from": "w2@beta"}))
        assert [message["id"] for message in polled["messages"]] == [short]
        assert polled["messages"][0]["text"].count(f"{short} from w2@beta") == 1
        assert polled["messages"][0]["text"].count("permissions") == 1, "the frame warns once that an agent sent it"
        assert polled["messages"][0]["text"].endswith(f'fleet_reply(id="{short}", text=...)')
        assert state() == "offered"
        tool_data(await client.call_tool("fleet_list", {}))
        assert state() == "drained"
        nothing = tool_data(await client.call_tool("fleet_poll", {"wait_s": 0}))
    assert (nothing["messages"], POLL_AGAIN in nothing["next"]) == ([], False)


async def test_unacknowledged_message_is_redelivered_as_repeat_after_client_exits(
    fleet: Fleet, tokens: dict[str, str]
) -> None:
    fleet["beta"].ok("send", "scout@alpha", "two", token=tokens["w2"])
    async with sdk_client(fleet["alpha"], tokens["scout"]) as client:
        (first,) = tool_data(await client.call_tool("fleet_poll", {"wait_s": 50}))["messages"]
        assert "repeat" not in first
    async with sdk_client(fleet["alpha"], tokens["scout"]) as client:
        (again,) = tool_data(await client.call_tool("fleet_poll", {"wait_s": 50}))["messages"]
        tool_data(await client.call_tool("fleet_list", {}))
    assert again["id"] == first["id"]
    assert again["repeat"] is True
    assert ("repeat" in first["text"], "repeat" in again["text"]) == (False, True)


async def test_cancelled_poll_consumes_no_message(fleet: Fleet, tokens: dict[str, str]) -> None:
    async with sdk_client(fleet["alpha"], tokens["scout"]) as client:
        with trio.move_on_after(1):
            await client.call_tool("fleet_poll", {"wait_s": 50})
        tool_data(await client.call_tool("fleet_list", {}))  # ensures that the cancellation has been processed
        fleet["beta"].ok("send", "scout@alpha", "three", token=tokens["w2"])
        (message,) = tool_data(await client.call_tool("fleet_poll", {"wait_s": 50}))["messages"]
        tool_data(await client.call_tool("fleet_list", {}))
    assert message["text"].count("three") == 1
    assert "repeat" not in message


async def test_message_is_redelivered_if_poll_is_cancelled_after_response(fleet: Fleet, tokens: dict[str, str]) -> None:
    fleet["beta"].ok("send", "scout@alpha", "four", token=tokens["w2"])
    with raw_mcp_client(fleet["alpha"], tokens["scout"]) as client:
        client.initialize()
        (first,) = client.call("fleet_poll", wait_s=30)["structuredContent"]["messages"]
        client.send(b'{"jsonrpc":"2.0","method":"notifications/cancelled","params":{"requestId":2}}\n')
        (again,) = client.call("fleet_poll", wait_s=0)["structuredContent"]["messages"]
        client.call("fleet_list")
    assert (again["id"], again["repeat"]) == (first["id"], True)


async def test_large_message_is_truncated_in_poll_and_readable_in_full(fleet: Fleet, tokens: dict[str, str]) -> None:
    body = "".join(f"line {number}\n" for number in range(20_000))
    async with sdk_client(fleet["alpha"], tokens["lead"]) as lead:
        (sent,) = tool_data(await lead.call_tool("fleet_send", {"to": "w2@beta", "text": body}))["sent"]
    async with sdk_client(fleet["beta"], tokens["w2"]) as w2:
        (message,) = tool_data(await w2.call_tool("fleet_poll", {"wait_s": 50}))["messages"]
        tool_data(await w2.call_tool("fleet_list", {}))
    assert len(message["text"]) <= 60_000
    assert f'fleet_read(id="{sent["id"]}", offset=' in message["text"]
    whole = fleet["beta"].ok("show", sent["id"], "--framed", token=tokens["w2"]).text
    assert unframe(whole.rstrip("\n")) == clean(body)
    assert fleet["beta"].ok("show", sent["id"], "--body", token=tokens["w2"]).out == body.encode()


async def test_fleet_send_snapshots_worktree_of_client_directory(fleet: Fleet, tmp_path: Path) -> None:
    ours = Repo.new(tmp_path / "ours", a_py="one\n")
    ours.git("clone", "-q", str(ours.folder), str(tmp_path / "theirs"))
    theirs = Repo(tmp_path / "theirs")
    attach = ("attach", "--name", "author", "--json")
    author = fleet["alpha"].ok(*attach, cwd=ours.folder).json()["token"]
    reader = fleet["beta"].ok("attach", "--name", "reader", "--json", cwd=theirs.folder).json()["token"]
    wait_until("alpha sees the reader", functools.partial(fleet["alpha"].agent, "reader@beta"))
    async with sdk_client(fleet["alpha"], author, cwd=ours.folder) as client:
        tool_data(await client.call_tool("fleet_send", {"to": "reader@beta", "text": "mind a.py", "paths": ["a.py"]}))
        bad = tool_error(await client.call_tool("fleet_send", {"to": "reader@beta", "text": "x", "paths": ["../out"]}))
    theirs.commit(5, "w9", a_py="two\n")
    async with sdk_client(fleet["beta"], reader) as client:
        (message,) = tool_data(await client.call_tool("fleet_poll", {"wait_s": 50}))["messages"]
    assert "stale: a.py" in message["text"]
    assert "../out" in bad["error"]


async def test_claim_can_be_acquired_listed_and_released(fleet: Fleet, tokens: dict[str, str]) -> None:
    async with sdk_client(fleet["alpha"], tokens["scout"]) as scout, sdk_client(fleet["beta"], tokens["w2"]) as w2:
        mine = tool_data(await scout.call_tool("claim", {"key": "beta:issue-149"}))
        held = tool_error(await w2.call_tool("claim", {"key": "issue-149"}))
        assert (mine["yours"], held["yours"], held["holder"]) == (True, False, "scout@alpha")
        tool_data(await scout.call_tool("claim", {"key": "beta:issue-149", "release": True}))
        assert tool_data(await w2.call_tool("claim", {"key": "issue-149"}))["yours"]
    assert "issue-149" in fleet["beta"].ok("claim", "--list").text


async def test_lead_tools_are_listed_only_for_leads(fleet: Fleet, tokens: dict[str, str]) -> None:
    async with sdk_client(fleet["alpha"], tokens["lead"]) as lead:
        assert [tool.name for tool in (await lead.list_tools()).tools] == [
            *DEFAULT_TOOLS[:-2],
            "fleet_broadcast",
            "fleet_fetch",
            "fleet_stop",
        ]
    async with sdk_client(fleet["beta"], tokens["worker"]) as worker:
        assert [tool.name for tool in (await worker.list_tools()).tools] == [*DEFAULT_TOOLS[:10], "claim"]
        refused = tool_error(await worker.call_tool("fleet_broadcast", {"text": "hear me"}))
    assert "worker" in refused["error"]


async def test_compat_tools_acknowledge_with_inbox_ack(fleet: Fleet, tokens: dict[str, str]) -> None:
    async with (
        sdk_client(fleet["alpha"], tokens["scout"], "--names", "seed4") as scout,
        sdk_client(fleet["beta"], tokens["w2"], "--names", "seed4") as w2,
    ):
        names = [tool.name for tool in (await scout.list_tools()).tools]
        assert names[-4:] == ["msg_send", "inbox_read", "inbox_ack", "session_wake"]
        tool_data(await scout.call_tool("msg_send", {"to": "w2@beta", "body": "mind the gap", "kind": "warning"}))
        (read,) = tool_data(await w2.call_tool("inbox_read", {"wait_s": 50}))["messages"]
        woken = tool_data(await w2.call_tool("session_wake", {}))
        assert (woken["unread"], woken["first"][0]["begins"]) == (1, "mind the gap")
        tool_data(await w2.call_tool("inbox_ack", {}))
        assert tool_data(await w2.call_tool("session_wake", {}))["unread"] == 0
        assert tool_error(await w2.call_tool("msg_send", {"to": "scout@alpha", "body": "thanks", "kind": "ack"}))
    assert "warning" in read["text"].split("\n")[0]


async def test_fleet_ask_fails_immediately_if_recipient_is_not_listening(fleet: Fleet, tokens: dict[str, str]) -> None:
    async with sdk_client(fleet["alpha"], tokens["lead"]) as lead:
        with trio.fail_after(60):
            refused = tool_error(await lead.call_tool("fleet_ask", {"to": "w2@beta", "text": "are you there?"}))
        assert refused["sent"][0]["state"] == "failed"
        assert tool_error(await lead.call_tool("fleet_answer", {"id": "0123456789abcdef", "text": "yes"}))
        assert tool_error(await lead.call_tool("fleet_reply", {"id": "@lost", "text": "yes"}))


INVALID_CALLS: dict[str, tuple[str, dict[str, Any], str]] = {
    "no recipient": ("fleet_send", {"text": "hello"}, "`to`"),
    "no text": ("fleet_send", {"to": "w2@beta"}, "text"),
    "a wrong type": ("fleet_send", {"to": 7, "text": "hello"}, "to"),
    "an unknown argument": ("fleet_send", {"to": "w2@beta", "text": "a", "urgent": True}, "urgent"),
    "an unknown choice": ("fleet_send", {"to": "w2@beta", "text": "a", "when": "soon"}, "soon"),
    "a lone surrogate": ("fleet_send", {"to": "w2@beta", "text": "a\ud83db"}, "surrogate"),
    "a lone surrogate in a name": ("fleet_send", {"to": "w2@beta", "text": "a", "x\ud83d": 1}, "surrogate"),
    "a body over the limit": ("fleet_send", {"to": "w2@beta", "text": "x" * 1_100_000}, "262144"),
    "too long an address": ("fleet_send", {"to": "n" * 300, "text": "a"}, "256"),
    "a negative wait": ("fleet_poll", {"wait_s": -1}, "wait_s"),
    "a NaN wait": ("fleet_poll", {"wait_s": float("nan")}, "wait_s"),
    "an unknown sender": ("fleet_poll", {"from": "nobody@nowhere"}, "nowhere"),
    "an unknown message": ("fleet_poll", {"re": ["ffffffff"]}, "ffffffff"),
    "an invalid id": ("fleet_reply", {"id": "../../etc", "text": "a"}, "etc"),
    "an unknown profile": ("fleet_spawn", {"profile": "none", "host": "beta"}, ""),
    "a relative folder": ("fleet_spawn", {"profile": "none", "cwd": "here"}, "'here'"),
    "conflicting arguments": ("claim", {"key": "a", "release": True, "lapsed": True}, "lapsed"),
    "a key of an unknown host": ("claim", {"key": "gamma:a"}, "gamma"),
    "an unknown trace": ("fleet_trace", {"id": "ffffffffffff"}, "ffffffffffff"),
    "stopping the operator": ("fleet_stop", {"target": "human"}, "fleet_list"),
    "a blank body": ("fleet_send", {"to": "w2@beta", "text": " "}, "text"),
    "an unknown tool": ("fleet_sned", {}, "fleet_send"),
    "an unprintable tool name": ("\x1b[2J\ud83d", {}, ""),
}
"""Maps each case to a tool, its arguments and a fragment that the error text must contain."""
REASONS = {"stopping the operator": "not-an-agent", "a blank body": "empty", "an unprintable tool name": "no-such-tool"}
"""Expected reason codes for the cases that the fragment alone does not identify."""


def test_invalid_input_returns_actionable_tool_error(fleet: Fleet, tokens: dict[str, str]) -> None:
    with raw_mcp_client(fleet["alpha"], tokens["scout"]) as client:
        client.initialize()
        for case, (tool, arguments, expected) in INVALID_CALLS.items():
            result = client.call(tool, **arguments)
            assert result["isError"], (case, result)
            assert expected in result["content"][0]["text"], case
            if case in REASONS:
                assert result["structuredContent"]["reason"] == REASONS[case]
            assert not HAVE_A_TOOL.search(result["content"][0]["text"]), case
            assert "\x1b" not in str(result), case
            assert not client.call("fleet_list").get("isError"), case
