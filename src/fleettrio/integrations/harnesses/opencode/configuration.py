"""The plugin and the MCP server entry for opencode (checked against version 1.18.33)."""

import json
from pathlib import Path
from typing import Any

from fleettrio.integrations.harnesses.programs import MCP_NAME, Style, hook_argv, mcp_command

PLUGIN = Path(__file__).with_name("plugin.js")
"""opencode has no hook commands, so it loads this plugin instead."""
HOOK_VARIABLE = "FLEETTRIO_HOOK"
"""The variable that passes the hook's command line to the plugin, as a JSON list."""
_DEFAULT_HOOK = """'["fleettrio-hook"]'"""


def plugin_text(style: Style = Style.DIRECT) -> str:
    """Return the plugin source for `setup` to install, with the hook command embedded."""
    return PLUGIN.read_text("utf-8").replace(_DEFAULT_HOOK, json.dumps(json.dumps(hook_argv("opencode", style))))


def environment() -> dict[str, str]:
    """Return the variables that let the packaged, unmodified plugin find the hook."""
    return {HOOK_VARIABLE: json.dumps(hook_argv())}


def mcp_entry(style: Style = Style.DIRECT) -> dict[str, Any]:
    """Return the server entry for opencode's `mcp` setting."""
    return {"type": "local", "command": mcp_command("opencode", style), "enabled": True}


def config() -> dict[str, Any]:
    """Return the value for `OPENCODE_CONFIG_CONTENT`, which opencode merges with the user's configuration."""
    return {"plugin": [PLUGIN.as_uri()], "mcp": {MCP_NAME: mcp_entry()}}
