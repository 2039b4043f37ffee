"""The exit codes of a wait that times out, and of a message that expires behind a draft in a terminal."""

import pytest

from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach
from tests.support.e2e.workers import attach_fake_agent


@pytest.fixture(scope="module")
def beta_reader(fleet: Fleet) -> str:
    """Attach a pull agent on beta, wait until alpha sees it, and return its token."""
    return attach(fleet["beta"], "reader", seen_from=fleet["alpha"])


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
