"""The command line that starts Copilot CLI as an agent."""

import json
import uuid
from collections.abc import Mapping
from pathlib import Path

from fleettrio.integrations.harnesses.launch import UUID, Launch, option_value
from fleettrio.integrations.harnesses.programs import MCP_NAME, hook_command, mcp_command
from fleettrio.integrations.harnesses.requirements import Requirements, Setting
from fleettrio.integrations.harnesses.resume import Resume
from fleettrio.integrations.harnesses.unattended import Unattended

UTILITIES = frozenset(
    {"app", "completion", "config", "help", "init", "instruction", "login", "lsp", "mcp", "memories", "plugin"}
    | {"sandbox", "sessions", "skill", "update", "version", "workflow"}
)
_SESSION = frozenset({"--session-id", "--resume", "-r", "--continue", "--connect"})
RESUME = Resume(
    arguments=("--session-id",),  # unlike --resume, it also accepts a session that never had a prompt
    flags=frozenset(
        {"--allow-all", "--allow-all-paths", "--allow-all-tools", "--allow-all-urls", "--assisted-approval"}
        | {"--autopilot", "--disable-builtin-mcps", "--disable-client-telemetry", "--disallow-temp-dir"}
        | {"--experimental", "--no-ask-user", "--no-auto-update", "--no-custom-instructions", "--no-experimental"}
        | {"--no-remote", "--no-remote-export", "--plan", "--screen-reader", "--yolo"}
        | {"--banner", "--no-bash-env", "--no-color", "--no-mouse", "--plain-diff"}
    ),
    options=frozenset(
        {"-C", "--add-dir", "--agent", "--context", "--disable-mcp-server", "--max-ai-credits"}
        | {"--max-autopilot-continues", "--mode", "--model", "--plugin-dir", "--reasoning-effort"}
        | {"--log-dir", "--log-level"}
    ),
    lists=frozenset(
        {"--allow-tool", "--allow-url", "--available-tools", "--deny-tool", "--deny-url", "--excluded-tools"}
        | {"--secret-env-vars"}
    ),
    selectors=_SESSION | {"--interactive", "-i", "--name", "-n"},
    variables=("COPILOT_HOME", "COPILOT_MODEL", "COPILOT_OFFLINE"),
    prefixes=("COPILOT_", "GH_", "GITHUB_TOKEN"),
    files=("$COPILOT_HOME/mcp-config.json", "$HOME/.copilot/mcp-config.json"),
)
_PLUGIN = Path(__file__).with_name("plugin")
"""Its hooks run the command in `_HOOK_VARIABLE`, so one packaged copy serves every installation."""
_HOOK_VARIABLE = "FLEETTRIO_HOOK_COMMAND"
_SETTINGS = (
    "$COPILOT_HOME/settings.json|$HOME/.copilot/settings.json",
    ".github/copilot/settings.json",
    ".github/copilot/settings.local.json",
)
REQUIREMENTS = Requirements(
    package="@github/copilot",
    version="1.0.102",
    settings=(Setting("disableAllHooks", True, _SETTINGS),),
)


def launch(_program: str, arguments: tuple[str, ...], _env: Mapping[str, str]) -> Launch:
    session = option_value(arguments, ("--session-id", "--resume", "-r"))
    is_given = any(arg.partition("=")[0] in _SESSION for arg in arguments)
    session_args = () if is_given else ("--session-id", session := str(uuid.uuid4()))
    program, *mcp_args = mcp_command()
    servers = {"mcpServers": {MCP_NAME: {"type": "local", "command": program, "args": mcp_args, "tools": ["*"]}}}
    # --allow-tool consumes all arguments up to the next option, so it must not come last.
    config_args = (f"--allow-tool={MCP_NAME}", "--additional-mcp-config", json.dumps(servers))
    return Launch(
        (*config_args, "--plugin-dir", str(_PLUGIN), *session_args, *arguments),
        {_HOOK_VARIABLE: hook_command("copilot")},
        session=session if UUID.fullmatch(session) else "",
    )


def permit(plan: Launch, session: Unattended) -> Launch:
    if session.permit.everything:
        return plan.adding("--allow-all")
    return plan.adding("--allow-tool=write", *session.add_dir)
