"""The hooks of tools count as activity, also those of a subagent. A notification does not."""

import pytest

from fleettrio.daemon.agents.activity_watch import sample_activity
from tests.support.recorded_hooks import recorded_session

HOOKS = {
    "tool": {"hook_event_name": "PostToolUse", "session_id": "s"},
    "subagent": {"hook_event_name": "PostToolUse", "session_id": "s", "agent_id": "a"},
    "idle": {"hook_event_name": "Notification", "session_id": "s", "notification_type": "idle_prompt"},
}


@pytest.mark.parametrize(("name", "counts"), [("tool", True), ("subagent", True), ("idle", False)])
async def test_hook(tmp_path, name, counts):
    async with recorded_session("claude", HOOKS, tmp_path) as session:
        gid = session.host.gid("worker")
        await session.fire(name)
        await sample_activity(gid, session.host.executor)
        assert bool(session.host.gateway.activity.active_at(gid)) == counts
