"""The command line and environment that start pi as an agent."""

import json
from collections.abc import Mapping
from pathlib import Path

from fleettrio.integrations.harnesses.launch import Launch, option_value
from fleettrio.integrations.harnesses.programs import MCP_NAME, hook_argv, mcp_command
from fleettrio.integrations.harnesses.requirements import Requirements
from fleettrio.integrations.harnesses.resume import Resume

EXTENSION = Path(__file__).with_name("extension.js")
UTILITIES = frozenset(
    {"auth", "config", "install", "list", "mcp", "remove", "uninstall", "update", "--export", "--list-models"}
)
RESUME = Resume(
    arguments=("--session-id",),  # creates the session if it was never saved
    flags=frozenset(
        {"--approve", "-a", "--no-approve", "-na", "--no-builtin-tools", "-nbt", "--no-context-files", "-nc"}
        | {"--no-extensions", "-ne", "--no-mcp", "--no-prompt-templates", "-np", "--no-session", "--no-skills", "-ns"}
        | {"--no-themes", "--no-tools", "-nt", "--offline", "--verbose"}
    ),
    options=frozenset(
        {"--agent-dir", "--exclude-tools", "-xt", "--extension", "-e", "--model", "--models", "--name", "-n"}
        | {"--prompt-template", "--provider", "--session-dir", "--skill", "--theme", "--thinking", "--tools", "-t"}
        | {"--tui-mode", "--use-theme"}
    ),
    selectors=frozenset({"--continue", "-c", "--fork", "--resume", "-r", "--session", "--session-id"}),
    variables=("PI_CODING_AGENT_DIR", "PI_CODING_AGENT_SESSION_DIR", "PI_OFFLINE", "PI_TELEMETRY"),
    files=("$PI_CODING_AGENT_DIR/models.json", "$HOME/.pi/agent/models.json"),
)
_TOOL_S = 86_400
"""pi's default of 60 s would cancel a tool that waits for an answer."""
# `registerMcpServer` came in 0.99.0, and `aborted` of `agent_settled` in 1.1.0. No switch disables `--extension`.
REQUIREMENTS = Requirements(package="@earendil-works/pi-coding-agent", version="1.1.0")


def launch(_program: str, arguments: tuple[str, ...], _env: Mapping[str, str]) -> Launch:
    program, *rest = mcp_command()
    # Without `direct`, the model would have to search for the tools.
    server = {"command": program, "args": rest, "exposure": "direct", "timeout": _TOOL_S}
    settings = {"hook": hook_argv(), "server": {"name": MCP_NAME, "config": server}}
    return Launch(
        ("--extension", str(EXTENSION), *arguments),
        {"FLEETTRIO_PI": json.dumps(settings)},
        session=option_value(arguments, ("--session-id",)),
    )
