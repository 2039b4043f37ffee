"""The command line that starts Claude Code as an agent."""

import json
import uuid
from collections.abc import Mapping

from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses.claude import configuration
from fleettrio.integrations.harnesses.claude.guards import write_guarded
from fleettrio.integrations.harnesses.claude.sessions import is_saved
from fleettrio.integrations.harnesses.claude.settings import (
    GLOBAL_CONFIG,
    MANAGED,
    PROJECT_SETTINGS,
    SETTINGS,
    variable,
)
from fleettrio.integrations.harnesses.launch import UUID, Launch, option_value
from fleettrio.integrations.harnesses.programs import MCP_NAME
from fleettrio.integrations.harnesses.requirements import Requirements, Setting
from fleettrio.integrations.harnesses.resume import Resume
from fleettrio.integrations.harnesses.unattended import Unattended

API_KEY = "ANTHROPIC_API_KEY"
UTILITIES = frozenset(
    {"agents", "auth", "auto-mode", "config", "doctor", "install", "mcp", "migrate-installer", "plugin", "plugins"}
    | {"project", "remote-control", "setup-token", "update", "upgrade"}
)
_SESSION = frozenset({"--session-id", "--resume", "-r", "--continue", "-c", "--from-pr", "--teleport"})
RESUME = Resume(
    arguments=("--resume",),
    flags=frozenset(
        {"--allow-dangerously-skip-permissions", "--ax-screen-reader", "--chrome", "--dangerously-skip-permissions"}
        | {"--disable-slash-commands", "--ide", "--no-chrome", "--restricted", "--strict-mcp-config", "--verbose"}
        | {"--bare", "--brief", "--debug", "-d", "--no-session-persistence", "--safe-mode"}
    ),
    options=frozenset(
        {"--agent", "--effort", "--fallback-model", "--model", "--permission-mode", "--plugin-dir", "--setting-sources"}
        | {"--append-system-prompt-file", "--autocompact", "--debug-file", "--name", "-n", "--system-prompt-file"}
    ),
    lists=frozenset(
        {"--add-dir", "--allowed-tools", "--allowedTools", "--disallowed-tools", "--disallowedTools", "--tools"}
        | {"--betas", "--mcp-config"}
    ),
    if_plain=frozenset({"--mcp-config"}),
    selectors=_SESSION | {"--fork-session"},
    variables=("CLAUDE_CONFIG_DIR", "ANTHROPIC_MODEL", "CLAUDE_CODE_USE_BEDROCK", "CLAUDE_CODE_USE_VERTEX"),
    prefixes=("ANTHROPIC_", "AWS_", "CLAUDE_", "CLOUD_ML_", "DISABLE_", "GCLOUD_", "GOOGLE_", "VERTEX_"),
    files=(".mcp.json",),
    is_saved=is_saved,
)
REQUIREMENTS = Requirements(
    package="@anthropic-ai/claude-code",
    version="2.1.332",
    options=("--bare", "--safe-mode"),
    variables=("CLAUDE_CODE_SIMPLE", "CLAUDE_CODE_SAFE_MODE"),
    settings=(Setting("disableAllHooks", True, SETTINGS), Setting("allowManagedHooksOnly", True, MANAGED)),
    only_warns=True,
)


def launch(_program: str, arguments: tuple[str, ...], _env: Mapping[str, str]) -> Launch:
    if any(arg == "--settings" or arg.startswith("--settings=") for arg in arguments):
        raise ConfigError(
            ["cannot pass --settings: claude accepts it only once, and fleettrio needs it for its hooks"],
            hint="put your settings in a settings file, or run `fleettrio setup claude` and then plain `claude`",
        )
    session = option_value(arguments, ("--session-id", "--resume", "-r"))
    is_given = any(arg.partition("=")[0] in _SESSION for arg in arguments)
    session_args = () if is_given else ("--session-id", session := str(uuid.uuid4()))
    known = session if UUID.fullmatch(session) and "--fork-session" not in arguments else ""
    servers = {"mcpServers": {MCP_NAME: configuration.mcp_entry()}}
    settings = configuration.settings(also_allow=[configuration.READ_DOWNLOADS])
    # --mcp-config consumes all arguments up to the next option, so it must not directly precede the user's prompt.
    config_args = ("--mcp-config", json.dumps(servers), "--settings", json.dumps(settings))
    return Launch((*config_args, *session_args, *arguments), session=known)


def permit(plan: Launch, session: Unattended) -> Launch:
    """Without a terminal, the driver decides its requests. Nobody would in a terminal, so there it makes none."""
    arguments = [*plan.arguments]
    position = arguments.index("--settings") + 1
    settings = json.loads(arguments[position])
    settings |= {"disabledMcpjsonServers": unapproved_servers(session), "skipDangerousModePermissionPrompt": True}
    env = dict(plan.env)
    if session.permit.everything:
        arguments[position] = json.dumps(settings)
    else:
        env["IS_SANDBOX"] = "1"  # or it would refuse that mode to root
        arguments[position] = write_guarded(settings, session)
    mode = "--dangerously-skip-permissions" if session.has_terminal else "--permission-mode=acceptEdits"
    return Launch((*arguments, mode, *session.add_dir), env, plan.session)


def may_use_key(session: Unattended, *, has_login: bool) -> bool:
    """Return whether its user has approved `API_KEY` or, for lack of a login, has not declined it.

    In a terminal, Claude Code asks once, and stores the end of the key. Without one, it always takes the key. If only
    a wrapper script knows the key, any stored answer applies.
    """
    key = variable(session, API_KEY)
    files = (GLOBAL_CONFIG,)
    is_approved, is_declined = (
        any(end.endswith(key[-20:]) for end in session.merged(f"customApiKeyResponses.{answer}", files))
        for answer in ("approved", "rejected")
    )
    return not is_declined and (is_approved or not has_login)


def unapproved_servers(session: Unattended) -> list[str]:
    """Return the project's MCP servers that its user has not approved.

    In a terminal, Claude Code would stop to ask about each. Without one, it would start them unasked.
    """
    own = tuple(file for file in SETTINGS if file != PROJECT_SETTINGS[0])
    if session.setting("enableAllProjectMcpServers", own) is True:
        return []
    files = tuple(str(folder / ".mcp.json").replace("$", "$$") for folder in (session.cwd, *session.cwd.parents))
    return sorted({*session.merged("mcpServers", files)} - {*session.merged("enabledMcpjsonServers", own)})
