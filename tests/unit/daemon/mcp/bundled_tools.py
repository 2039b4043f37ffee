"""Generate `integrations/tools.json`, the MCP shim's copy of the daemon's tool table."""

import json
from pathlib import Path
from typing import Any

from fleettrio.daemon.mcp.registry import TOOLS, tools_for
from fleettrio.daemon.mcp.server import INSTRUCTIONS, to_sdk_tool
from fleettrio.integrations.mcp_offline import TABLE


def expected_table() -> dict[str, Any]:
    """Return the tools listed for a caller without a role, and the additions of each optional set."""
    sets = {tool.names: tools_for("", tool.names) for tool in TOOLS}
    own = [tool.name for tool in sets[""]]
    listed = {
        name: [
            to_sdk_tool(tool).model_dump(by_alias=True, exclude_none=True)
            for tool in tools
            if not name or tool.name not in own
        ]
        for name, tools in sets.items()
    }
    return {"instructions": INSTRUCTIONS, "tools": listed}


def write_table() -> None:
    """Regenerate the file."""
    Path(TABLE).write_text(json.dumps(expected_table(), indent=1) + "\n", encoding="utf-8")
