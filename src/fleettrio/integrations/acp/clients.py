"""Workarounds for known ACP programs. An unknown program works without an entry here."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping, Sequence
from typing import Any

from fleettrio.integrations.harnesses.programs import MCP_NAME

__all__ = ("REFUSAL_NOTICE", "extra_arguments", "is_fleet_tool")

REFUSAL_NOTICE = "Info: Operation cancelled by user"
"""The text that Copilot sends in place of an answer when a refused permission ends its turn."""
_QUALIFIED = re.compile(rf"mcp__{MCP_NAME}__(?:fleet_[a-z]+|claim)")
_COPILOT = re.compile(r"copilot(?:@[^/]+)?")
"""The program, or the last part of its npm package, which `npx` takes with a version."""


def extra_arguments(argv: Sequence[str], server: Sequence[str]) -> list[str]:
    """Return the arguments that give the program the MCP server `server`, if it ignores `mcpServers`."""
    if "--acp" not in argv or not any(_COPILOT.fullmatch(os.path.basename(word)) for word in argv):
        return []
    entry = {"type": "local", "command": server[0], "args": server[1:], "tools": ["*"]}
    return ["--additional-mcp-config", json.dumps({"mcpServers": {MCP_NAME: entry}}), f"--allow-tool={MCP_NAME}"]


def is_fleet_tool(call: Mapping[str, Any]) -> bool:
    """Return whether a tool call is for fleettrio's MCP server, judging only by fields that the model cannot set."""
    match call:
        case {"name": str(name)} | {"_meta": {"toolName": str(name)}} if _QUALIFIED.fullmatch(name):  # Claude, Qwen
            return True
        case {"_meta": {"gemini-cli": {"mcp": {"server_name": server}}}}:
            return bool(server == MCP_NAME)
        case {"_meta": {"is_mcp_tool_call": True}, "rawInput": {"server": server}}:  # Codex
            return bool(server == MCP_NAME)
    return False
