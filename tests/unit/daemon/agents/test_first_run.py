"""A starting client's state is read only once its screen has settled."""

from unittest import mock

import pytest
import trio

from fleettrio.daemon.agents.first_run import settled_state
from fleettrio.transports.abilities import Pasting
from fleettrio.transports.base import AgentState


@pytest.mark.parametrize("first_s", [0, 0.5], ids=["loading", "half-drawn"])
@pytest.mark.parametrize("last", [AgentState.BLOCKED, AgentState.IDLE, AgentState.UNKNOWN])
async def test_a_slow_start_is_followed_through_its_redraws(autojump_clock, first_s, last):
    now = trio.current_time
    terminal = mock.create_autospec(Pasting, instance=True)
    terminal.is_loading.side_effect = lambda: first_s <= now() < 10
    terminal.state.side_effect = lambda: AgentState.IDLE if now() < 10 else AgentState.UNKNOWN if now() < 11 else last
    assert await settled_state(terminal) is last
    assert now() < 13
