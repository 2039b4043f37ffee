"""An interrupt returns once the client's screen has caught up with the end of its turn."""

import math
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from fleettrio.daemon.agents.client_transport import ClientTransport
from fleettrio.transports.agent_state import AgentStateTracker
from fleettrio.transports.base import AgentState
from fleettrio.transports.steering import INTERRUPT_S


class LaggingTerminal:
    name = "tmux"

    def __init__(self, keys_s, lag_s):
        self._keys_s = keys_s
        self._lag_s = lag_s

    async def interrupt(self, _is_running):
        await trio.sleep(self._keys_s)
        self._idle_at = trio.current_time() + self._lag_s

    async def state(self):
        return AgentState.IDLE if trio.current_time() >= self._idle_at else AgentState.WORKING


@pytest.mark.parametrize(("keys_s", "lag_s", "reported"), [(1, 4, ["idle"]), (7, math.inf, [])])
async def test_interrupt_waits_for_the_screen_within_its_limit(autojump_clock, monkeypatch, keys_s, lag_s, reported):
    monkeypatch.setattr(trio.to_thread, "run_sync", AsyncMock())  # the clock would jump while a thread runs
    executor = Mock(agent_states=AgentStateTracker(), handle=AsyncMock())
    executor.clock.now().wall = 1
    executor.gateway.tasks_without_turn.return_value = []
    entity = SimpleNamespace(gid="agent", harness="copilot")
    with trio.fail_after(INTERRUPT_S):
        await ClientTransport(entity, LaggingTerminal(keys_s, lag_s), {}, executor).interrupt(lambda: True)
    assert [call.args[0].status for call in executor.handle.call_args_list] == reported
