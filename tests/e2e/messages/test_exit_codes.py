"""Exit codes that scripts can rely on, and the hints printed with errors."""

from __future__ import annotations

from pathlib import Path

import pytest

from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach
from tests.support.e2e.workers import attach_fake_agent


@pytest.fixture(scope="module")
def beta_reader(fleet: Fleet) -> str:
    """Attach a pull agent on beta, wait until alpha sees it, and return its token."""
    token = attach(fleet["beta"], "reader")
    wait_until("alpha sees the reader", lambda: fleet["alpha"].agent("reader@beta"))
    return str(token)


def test_success_exits_0_and_usage_error_exits_2(fleet: Fleet, beta_reader: str) -> None:
    alpha = fleet["alpha"]
    sent = alpha.cli("send", "reader@beta", "hello")
    assert sent.code == 0
    assert sent.text.split()[1] == "reader@beta"
    assert alpha.cli("send").code == 2
    assert alpha.cli("sned", "reader@beta", "x").code == 2
    assert "'send'" in alpha.cli("sned", "reader@beta", "x").err


def test_id_prefix_is_accepted_unless_ambiguous(fleet: Fleet, beta_reader: str) -> None:
    alpha = fleet["alpha"]
    sent = [alpha.ok("send", "reader@beta", "hello", "--json").json()["messages"][0] for _ in range(2)]
    assert alpha.ok("trace", sent[0]["trace_id"][:12], "--json").json()["trace_id"] == sent[0]["trace_id"]
    one, other = (message["msg_id"] for message in sent)
    shared = one[: next(at for at in range(len(one)) if one[at] != other[at])]
    for command in ("trace", "show"):
        assert sent[1]["short"] in alpha.ok(command, sent[1]["msg_id"][:-1]).text
        ambiguous = alpha.cli(command, shared)
        assert ambiguous.code == 2
        assert all(message["short"] in ambiguous.err for message in sent)


def test_unknown_recipient_exits_3_and_suggests_similar_name(fleet: Fleet, beta_reader: str) -> None:
    for name in ("raeder@beta", "reader@betta", "readr"):
        done = fleet["alpha"].cli("send", name, "hello")
        assert done.code == 3, done
        assert "reader@beta" in done.err


def test_expiry_exits_4_and_wait_timeout_exits_6(fleet: Fleet, room: TmuxRoom, beta_reader: str) -> None:
    alpha = fleet["alpha"]
    waiting = alpha.cli("send", "reader@beta", "take your time", "--wait", "--timeout", "4")
    assert waiting.code == 6
    assert "fleettrio inbox --take" in waiting.err
    busy = attach_fake_agent(room, fleet["beta"], "busy")
    wait_until("alpha sees the agent", lambda: alpha.agent("busy@beta"))
    room.tmux("send-keys", "-t", busy.pane, "half", "typed")
    wait_until("the draft is on the screen", lambda: "half" in room.screen(busy.pane))
    late = alpha.cli("send", "busy@beta", "now or never", "--expires", "1", "--wait=delivered", "--timeout", "90")
    assert late.code == 4, late
    assert "expired" in late.err
    assert busy.turns() == []


def test_missing_daemon_exits_7(tmp_path: Path) -> None:
    host = Host("lonely", tmp_path)
    for command in (("status",), ("send", "reader@beta", "hello"), ("list",)):
        done = host.cli(*command)
        assert done.code == 7
        assert "fleettrio up" in done.err


def test_unidentified_caller_exits_3_with_token_hint(fleet: Fleet) -> None:
    done = fleet["alpha"].cli("send", "reader@beta", "hello", token="")
    assert done.code == 3
    assert "fleettrio token create" in done.err
