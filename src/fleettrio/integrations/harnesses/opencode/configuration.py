"""The plugin and the MCP server entry for opencode."""

import json
from pathlib import Path
from typing import Any

from fleettrio.integrations.harnesses.programs import MCP_NAME, Style, hook_argv, mcp_command

PLUGIN = Path(__file__).with_name("plugin")
"""opencode has no hook commands, so it loads this plugin instead. Its settings can name only a folder."""
HOOK_VARIABLE = "FLEETTRIO_HOOK"
"""The variable that passes the hook's command line to the plugin, as a JSON list."""
_DEFAULT_HOOK = """'["fleettrio-hook"]'"""
_OWN_ID, _INSTALLED_ID = "fleettrio", "fleettrio-setup"


def plugin_text(style: Style = Style.DIRECT, part: str = "index.js") -> str:
    """Return a part of the plugin for `setup` to install, with its own id and the hook command embedded."""
    source = (PLUGIN / part).read_text("utf-8")
    source = source.replace(f'const ID = "{_OWN_ID}"', f'const ID = "{_INSTALLED_ID}"')
    return source.replace(_DEFAULT_HOOK, json.dumps(json.dumps(hook_argv("opencode", style))))


def environment() -> dict[str, str]:
    """Return the variables that let the packaged, unmodified plugin find the hook."""
    return {HOOK_VARIABLE: json.dumps(hook_argv())}


def mcp_entry(style: Style = Style.DIRECT) -> dict[str, Any]:
    """Return the entry for opencode's `mcp.servers`. In code mode, the tools would not have the names in a frame."""
    return {"type": "local", "command": mcp_command("opencode", style), "codemode": False}


def config() -> dict[str, Any]:
    """Return the value for `OPENCODE_CONFIG_CONTENT`, which opencode merges with the user's configuration."""
    plugins = [f"-{_INSTALLED_ID}", PLUGIN.as_uri()]  # the copy from `setup` would report each event again
    return {"plugins": plugins, "mcp": {"servers": {MCP_NAME: mcp_entry()}}}
