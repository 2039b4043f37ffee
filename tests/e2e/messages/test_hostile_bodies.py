"""Send all hostile sample bodies as one message, and check the bytes that reach a pane, an MCP client and the log."""

import re
from collections.abc import Iterator

import pytest

from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import MARK, unframe
from fleettrio.transports.text.sanitise import clean
from tests.support.e2e.calls import attach, send, wait_injected
from tests.support.e2e.mcp_clients import sdk_client, tool_data
from tests.support.e2e.workers import attach_fake_agent
from tests.support.hostile_corpus import HOSTILE, leaks

HOSTILE_BODY = b"\n".join(body[:300] for body in HOSTILE.values())
PASTE = re.compile(rb"\x1b\[200~(.*?)\x1b\[201~", re.DOTALL)
TAG = re.compile(r"\[fleettrio ([0-9a-f]{8})\] ")


@pytest.fixture(scope="module")
def host(room: TmuxRoom) -> Iterator[Host]:
    with Fleet(None, "laptop", env=room.env) as fleet:
        yield fleet["laptop"]


def assert_safe_frame(framed: str) -> None:
    """Assert that the frame is sanitised, and that every line outside the body starts with the same nonce."""
    assert leaks(framed) == []
    frame_lines = [line for line in framed.rstrip("\n").split("\n") if not line.startswith(MARK)]
    found = [TAG.match(line) for line in frame_lines]
    assert all(found), frame_lines
    assert len({match[1] for match in found if match}) == 1


def test_pane_receives_one_paste_and_one_enter(host: Host, room: TmuxRoom) -> None:
    agent = attach_fake_agent(room, host, "worker")
    piped = room.folder / "piped"
    room.tmux("pipe-pane", "-I", "-t", agent.pane, "true", check=False)
    room.tmux("pipe-pane", "-O", "-t", agent.pane, f"cat > {piped}")
    short = send(host, "worker", HOSTILE_BODY).short
    wait_injected(host, short)
    ((pasted),) = PASTE.findall(agent.raw())
    assert_safe_frame(pasted.decode())
    assert unframe(pasted.decode()) == clean(HOSTILE_BODY)
    assert PASTE.sub(b"", agent.raw()) in (b"\r", b"\n")
    assert len(agent.turns()) == 1
    wait_until("the pane has produced output", lambda: piped.exists() and piped.stat().st_size)
    assert b"\x1b]52" not in piped.read_bytes()


async def test_mcp_result_is_framed_and_sanitised(host: Host) -> None:
    token = attach(host, "lead")
    send(host, "lead", HOSTILE_BODY)
    async with sdk_client(host, token) as client:
        result = await client.call_tool("fleet_poll", {})
    (message,) = tool_data(result)["messages"]
    assert_safe_frame(message["text"])
    for value in message.values():
        assert not isinstance(value, str) or leaks(value) == []
    for content in result.content:
        assert leaks(getattr(content, "text", "")) == []


async def test_poll_lists_failed_deliveries_first_and_only_once(host: Host) -> None:
    token = attach(host, "sender")
    attach(host, "doomed")
    sent = host.ok("send", "doomed", "undeliverable", "--json", token=token)
    short = sent.json()["messages"][0]["short"]
    host.ok("detach", "doomed", "--forget")
    async with sdk_client(host, token) as client:
        result = await client.call_tool("fleet_poll", {})
        (failure,) = tool_data(result)["not_delivered"]
        assert failure.startswith(short)
        assert failure in getattr(result.content[0], "text", "").splitlines()[0]
        assert "not_delivered" not in tool_data(await client.call_tool("fleet_poll", {"wait_s": 0}))


def test_show_framed_is_sanitised_in_pipe(host: Host) -> None:
    token = attach(host, "piped")
    short = send(host, "piped", HOSTILE_BODY).short
    assert_safe_frame(host.ok("show", short, "--framed", token=token).text.rstrip("\n"))


def test_send_wait_frames_and_sanitises_reply_for_agents_only(host: Host) -> None:
    """The operator gets the exact bytes, because that output goes to a file or a program."""
    tokens = {name: attach(host, name) for name in ("asks", "answers")}
    for who, token in (("an agent", tokens["asks"]), ("the operator", None)):
        waiting = host.popen("send", "answers", f"for {who}", "--wait", "--timeout", "90", token=token)
        (task,) = host.ok("inbox", "--take", "--wait", "50", "--json", token=tokens["answers"]).json()["messages"]
        host.ok("reply", task["short"], "-", given=HOSTILE_BODY, token=tokens["answers"])
        out, err = waiting.communicate(timeout=120)
        assert waiting.returncode == 0, err
        if token is None:
            assert out == HOSTILE_BODY
        else:
            assert_safe_frame(out.decode())
            assert unframe(out.decode()) == clean(HOSTILE_BODY)


def test_body_is_stored_exactly_and_never_logged(host: Host) -> None:
    token = attach(host, "reader")
    short = send(host, "reader", HOSTILE_BODY).short
    assert host.ok("show", short, "--body", token=token).out == HOSTILE_BODY
    assert leaks(host.log) == []
    fragments = re.findall(rb"[\w <>/-]{16,}", HOSTILE_BODY)  # text that JSON logging would not escape
    assert fragments
    assert [fragment for fragment in fragments if fragment.decode() in host.log] == []
