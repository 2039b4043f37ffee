"""Hooks, their trust hashes and the MCP server entry for Codex (checked against version 0.171.0).

Codex silently skips untrusted hooks. The hooks passed to a single process are therefore marked as trusted by hash, for
that process only. `--dangerously-bypass-hook-trust` would let every other hook run unreviewed too.
"""

import hashlib
import json
import re
from collections.abc import Mapping
from typing import Any

from fleettrio.integrations.edits.toml_edit import toml
from fleettrio.integrations.harnesses.programs import (
    MCP_NAME,
    Style,
    forwarded_variables,
    hook_command,
    mcp_command,
    permission_handler,
)

EVENTS = (
    "SessionStart",
    "UserPromptSubmit",
    "PermissionRequest",
    "PostToolUse",
    "Interrupt",
    "Stop",
    "SessionEnd",
)
"""The hook events to subscribe to. SessionStart fires with the first prompt, not at start-up."""
_HOOK_S, _SHORT_S = 10, 3
_SHORT = frozenset({"Interrupt", "SessionEnd"})
"""Codex caps the timeout of these hooks at 3 s, and hashes the capped value."""
_FLAGS = "/<session-flags>/config.toml"
"""The file name that Codex attributes `-c` overrides to."""


def hooks(style: Style = Style.DIRECT) -> dict[str, list[dict[str, Any]]]:
    """Return the handler groups to add for each event, in `hooks.json` or `config.toml`."""
    return {event: [{"hooks": [_handler(event, style)]}] for event in EVENTS}


def _handler(event: str, style: Style = Style.DIRECT) -> dict[str, Any]:
    if event == "PermissionRequest" and style.decides:
        return permission_handler("codex", style)
    limit = _SHORT_S if event in _SHORT else _HOOK_S
    return {"type": "command", "command": hook_command("codex", style), "timeout": limit}


def mcp_entry(style: Style = Style.DIRECT, *, required: bool = False) -> dict[str, Any]:
    """Return the table for `mcp_servers`. Without `approve`, non-interactive sessions refuse the tools.

    With `required`, Codex waits for the server and does not start without it. Otherwise the first turn can begin
    without the tools. `setup` must not set it, or Codex would no longer start once fleettrio is removed.
    """
    program, *arguments = mcp_command("codex", style)
    return {
        "command": program,
        "args": arguments,
        "env_vars": forwarded_variables(style),
        "default_tools_approval_mode": "approve",
        **({"required": True} if required else {}),
    }


def overrides(*, required: bool = False) -> list[str]:
    """Return the `-c` values that give one process the hooks, their trust hashes and the MCP server."""
    trust = {_state_key(event): {"trusted_hash": trusted_hash(event, _handler(event))} for event in EVENTS}
    return [
        *(f"hooks.{event}={toml(groups)}" for event, groups in hooks().items()),
        f"hooks.state={toml(trust)}",
        f"mcp_servers.{MCP_NAME}={toml(mcp_entry(required=required))}",
        "notice.hide_rate_limit_model_nudge=true",  # at 90% of a limit, a menu of cheaper models would block the agent
    ]


def trusted_hash(event: str, handler: Mapping[str, Any]) -> str:
    """Return the hash that Codex checks before it runs a handler that is alone in its group."""
    identity = {"event_name": _snake(event), "hooks": [{**handler, "async": False}]}
    text = json.dumps(identity, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    return f"sha256:{hashlib.sha256(text.encode()).hexdigest()}"


def _state_key(event: str) -> str:
    return f"{_FLAGS}:{_snake(event)}:0:0"


def _snake(event: str) -> str:
    return re.sub(r"(?<!^)(?=[A-Z])", "_", event).lower()
