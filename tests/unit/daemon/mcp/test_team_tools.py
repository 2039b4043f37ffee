"""What the tools for teams add to the results of the socket methods."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import trio

from fleettrio.daemon.mcp import team_tools
from fleettrio.daemon.mcp.arguments import StopArgs
from fleettrio.daemon.mcp.context import Refusal, ToolResult
from fleettrio.schema.keys import StrandedFound, StrandedTasks
from fleettrio.transports.tools import Interface


def test_stopping_a_group_gives_a_next_step_and_omits_tasks_that_ran_meanwhile(monkeypatch):
    members = [SimpleNamespace(gid=name, host="desk", address=name) for name in ("idle", "busy")]
    before = StrandedFound([StrandedTasks("idle", "", ["0a1b2c3d"], ["idle"])])
    results = [before, SimpleNamespace(members=members, project=""), None, Refusal("open-tasks", "busy")]
    call = Mock(request=AsyncMock(side_effect=results), interface=Interface())
    call.context.executor.gateway.outbox.tasks = {}
    monkeypatch.setattr(team_tools, "_await_outcome", AsyncMock(return_value=ToolResult({}, "stopped")))
    result = trio.run(team_tools.stop, call, StopArgs(target="group:crew"))
    assert (result.is_error, "fleet_poll" in result.data["next"], "queued" in result.data) == (True, True, False)
