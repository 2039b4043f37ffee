"""The edits that setup makes to opencode's settings."""

from collections.abc import Mapping
from pathlib import Path

from fleettrio.integrations.edits.entries import FileEdit, JsonEdit
from fleettrio.integrations.edits.json_edit import Entry
from fleettrio.integrations.edits.plans import Plan, home_of
from fleettrio.integrations.harnesses.opencode import configuration
from fleettrio.integrations.harnesses.programs import MCP_NAME, Style


def plan(env: Mapping[str, str], style: Style) -> Plan:
    folder = Path(env.get("XDG_CONFIG_HOME") or home_of(env) / ".config") / "opencode"
    files = (folder / "opencode.jsonc", folder / "opencode.json")
    settings = next((file for file in files if file.exists()), files[-1])
    server_part, terminal_part = (configuration.plugin_text(style, part) for part in ("index.js", "tui.js"))
    return Plan(
        folder,
        (
            JsonEdit(settings, (Entry(("mcp", "servers", MCP_NAME), configuration.mcp_entry(style)),)),
            FileEdit(folder / "plugins/fleettrio.js", server_part.encode(), b"fleettrio"),
            FileEdit(folder / "plugins/fleettrio-terminal/tui.js", terminal_part.encode(), b"fleettrio"),
        ),
        "Start an attached session with `opencode --standalone`. In opencode's shared server, a session is an agent"
        " only from its first message on.",
    )
