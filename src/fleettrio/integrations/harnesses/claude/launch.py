"""The command line that starts Claude Code as an agent."""

from __future__ import annotations

import json
import re
import uuid
from collections.abc import Mapping

from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses.allowed import FILE_COMMANDS
from fleettrio.integrations.harnesses.claude import configuration
from fleettrio.integrations.harnesses.claude.sessions import is_saved
from fleettrio.integrations.harnesses.launch import UUID, Launch, option_value
from fleettrio.integrations.harnesses.programs import MCP_NAME
from fleettrio.integrations.harnesses.requirements import Requirements, Setting
from fleettrio.integrations.harnesses.resume import Resume
from fleettrio.integrations.harnesses.unattended import Unattended

__all__ = (
    "API_KEY",
    "PROJECT_SETTINGS",
    "REQUIREMENTS",
    "RESUME",
    "UTILITIES",
    "launch",
    "may_use_key",
    "permit",
    "unapproved_servers",
)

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
_MANAGED = ("/etc/claude-code/managed-settings.json", "/Library/Application Support/ClaudeCode/managed-settings.json")
PROJECT_SETTINGS = (".claude/settings.json", ".claude/settings.local.json")
_SETTINGS = ("$CLAUDE_CONFIG_DIR/settings.json|$HOME/.claude/settings.json", *PROJECT_SETTINGS, *_MANAGED)
_FILE_COMMANDS = tuple(map(" ".join, FILE_COMMANDS))
"""Claude Code still asks if one of their paths is outside the worktree."""
REQUIREMENTS = Requirements(
    options=("--bare", "--safe-mode"),
    variables=("CLAUDE_CODE_SIMPLE", "CLAUDE_CODE_SAFE_MODE"),
    settings=(Setting("disableAllHooks", True, _SETTINGS), Setting("allowManagedHooksOnly", True, _MANAGED)),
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
    """Keep a mode that may allow more than `acceptEdits`. The default is `auto` where the account has it."""
    arguments = [*plan.arguments]
    position = arguments.index("--settings") + 1
    settings = json.loads(arguments[position])
    mode = session.setting("permissions.defaultMode", _SETTINGS)
    settings["disabledMcpjsonServers"] = unapproved_servers(session)
    if session.permit.everything:
        settings["skipDangerousModePermissionPrompt"] = True
        arguments.append("--dangerously-skip-permissions")
    elif not session.permit.automatic or mode not in (None, "auto", "bypassPermissions"):
        arguments.append("--permission-mode=acceptEdits")
    settings["permissions"]["allow"] += [
        f"Edit(/{session.worktree}/**)",
        *(f"Bash({_escaped(command)})" for command in session.permit.commands),
        *(f"Bash({_escaped(command)} *)" for command in (*session.permit.prefixes, *_FILE_COMMANDS)),
    ]
    arguments[position] = json.dumps(settings)
    return Launch((*arguments, *session.add_dir), plan.env, plan.session)


def _escaped(command: str) -> str:
    return re.sub(r"[\\()*]", r"\\\g<0>", command)


def may_use_key(session: Unattended, *, has_login: bool) -> bool:
    """Return whether its user has approved `API_KEY` or, for lack of a login, has not declined it.

    In a terminal, Claude Code asks once, and stores the end of the key. Without one, it always takes the key. If only
    a wrapper script knows the key, any stored answer applies.
    """
    key = str(session.setting(f"env.{API_KEY}", _SETTINGS) or session.env.get(API_KEY, "")).strip()
    files = ("$CLAUDE_CONFIG_DIR/.claude.json|$HOME/.claude.json",)
    is_approved, is_declined = (
        any(end.endswith(key[-20:]) for end in session.merged(f"customApiKeyResponses.{answer}", files))
        for answer in ("approved", "rejected")
    )
    return not is_declined and (is_approved or not has_login)


def unapproved_servers(session: Unattended) -> list[str]:
    """Return the project's MCP servers that its user has not approved.

    In a terminal, Claude Code would stop to ask about each. Without one, it would start them unasked.
    """
    own = tuple(file for file in _SETTINGS if file != PROJECT_SETTINGS[0])
    if session.setting("enableAllProjectMcpServers", own) is True:
        return []
    files = tuple(str(folder / ".mcp.json").replace("$", "$$") for folder in (session.cwd, *session.cwd.parents))
    return sorted({*session.merged("mcpServers", files)} - {*session.merged("enabledMcpjsonServers", own)})
