"""Hooks, permissions and the MCP server entry for Claude Code (checked against version 2.1.332)."""

from collections.abc import Sequence
from typing import Any

from fleettrio.integrations.harnesses.programs import (
    DOWNLOAD_PREFIX,
    MCP_NAME,
    Style,
    hook_command,
    mcp_command,
    permission_handler,
)

EVENTS = (
    "SessionStart",
    "UserPromptSubmit",
    "PermissionRequest",
    "PostToolUse",
    "PostToolUseFailure",
    "Notification",
    "Stop",
    "StopFailure",
    "SessionEnd",
)
"""The hook events to subscribe to. None of them reports an interrupt; only the session file does."""
PERMISSIONS = (f"mcp__{MCP_NAME}__*",)
"""Pre-approves the fleet tools, so that an unattended agent does not stop at a permission prompt."""
READ_DOWNLOADS = f"Read(//**/{DOWNLOAD_PREFIX}*/**)"
"""Pre-approves reading saved attachments, which are outside the working directory."""
WAKING = ("SessionStart", "UserPromptSubmit", "Stop")
"""Events that leave a waiting hook behind to wake the agent once it is idle. An interrupted turn has no Stop."""
_HOOK_S, _END_S = 10, 1
_WAKE_S = 86_400
_LABELS = {"rewakeSummary": "Fleet message received", "rewakeMessage": "A fleet message arrived for you:"}
"""Shown to the user and to the model at a wake-up, which Claude Code otherwise presents as a hook error."""


def hooks(style: Style = Style.DIRECT) -> dict[str, list[dict[str, Any]]]:
    """Return the handler groups to add for each event."""
    return {event: [{"hooks": _handlers(event, style)}] for event in EVENTS}


def _handlers(event: str, style: Style) -> list[dict[str, Any]]:
    if event == "PermissionRequest" and style.decides:
        return [permission_handler("claude", style)]
    # Claude Code kills a SessionEnd hook after 1.5 s.
    limit = _END_S if event == "SessionEnd" else _HOOK_S
    handlers: list[dict[str, Any]] = [{"type": "command", "command": hook_command("claude", style), "timeout": limit}]
    if event in WAKING:
        waiting = hook_command("claude", style, waits=True)
        handlers.append({"type": "command", "command": waiting, "asyncRewake": True, "timeout": _WAKE_S} | _LABELS)
    return handlers


def settings(style: Style = Style.DIRECT, *, also_allow: Sequence[str] = ()) -> dict[str, Any]:
    """Return the settings for `--settings` or `settings.json`."""
    return {"hooks": hooks(style), "permissions": {"allow": [*PERMISSIONS, *also_allow]}}


def mcp_entry(style: Style = Style.DIRECT) -> dict[str, Any]:
    """Return the entry for `mcpServers`. Without `alwaysLoad`, the model would see only the tools' names."""
    program, *arguments = mcp_command("claude", style)
    return {"type": "stdio", "command": program, "args": arguments, "alwaysLoad": True}
