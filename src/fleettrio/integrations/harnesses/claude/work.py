"""Read Claude Code's background work from its hook input, as observed in 2.1.358.

`Stop` lists only what is still running. Work that has ended is missing there even if the model has yet to be told. The
prompt hook runs for a notification when the model receives it, also in the middle of a turn.
"""

import re
from collections.abc import Mapping
from typing import Any

from fleettrio.core.model.work_kinds import COMMAND, SUBAGENT
from fleettrio.integrations.harnesses.dialect import Fields
from fleettrio.integrations.harnesses.work import WorkReport

_KINDS = {"shell": COMMAND, "subagent": SUBAGENT, "workflow": SUBAGENT}
"""Other types include idle teammates, and watchers that Claude Code starts by itself."""
_NOTIFICATION = re.compile(
    r"\s*<task-notification>\s*<task-id>([\w-]{1,64})</task-id>(.*?)(?:<result>|<event>|\Z)", re.DOTALL
)
"""Only the beginning is Claude Code's own text. The notification of fleettrio's waiting hook has no id there."""
_INTERIM = "<note>This agent stopped with background work of its own still running."


def work_in(name: str, fields: Fields) -> WorkReport | None:
    """Return what the input of the hook event `name` says about background work."""
    if name == "PostToolUse":
        return _of_tool(fields.text("tool_name"), fields.mapping("tool_response"))
    if name == "UserPromptSubmit":
        return notified_work(fields.text("prompt"))
    if name == "Stop" and (tasks := fields.objects("background_tasks")) is not None:
        return WorkReport(running={one.text("id"): _KINDS.get(one.text("type"), "") for one in tasks})
    return None


def notified_work(prompt: str) -> WorkReport | None:
    """Return the work that a prompt reports on, if it is such a notification."""
    if (found := _NOTIFICATION.match(prompt)) is None:
        return None
    is_over = "<status>" in found[2] and _INTERIM not in found[2]  # a monitor's event has no status
    return WorkReport(ended=(found[1],)) if is_over else WorkReport(interim=(found[1],))


def _of_tool(tool: str, response: Mapping[str, Any] | None) -> WorkReport | None:
    match tool, response:
        case ("Bash", {"backgroundTaskId": str(work)}) | ("Monitor", {"taskId": str(work)}):
            return WorkReport(started={work: COMMAND})
        case ("Agent", {"status": "async_launched", "agentId": str(work)}) | ("Workflow", {"taskId": str(work)}):
            return WorkReport(started={work: SUBAGENT})
        case "SendMessage", {"success": True, "resumedAgentId": str(work)}:
            return WorkReport(started={work: SUBAGENT})
        case "TaskStop", {"task_id": str(work)}:
            return WorkReport(ended=(work,))
    return None
