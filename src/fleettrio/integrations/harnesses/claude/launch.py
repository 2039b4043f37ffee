"""The command line that starts Claude Code as an agent."""

import json
import os
import shlex
import uuid
from collections.abc import Mapping
from pathlib import Path

from fleettrio.boundary.credentials import CLAUDE_LOGIN, cloud_paths
from fleettrio.boundary.places import located
from fleettrio.boundary.rules import Boundary
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses.claude import configuration
from fleettrio.integrations.harnesses.claude.sessions import is_saved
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
_MANAGED = ("/etc/claude-code/managed-settings.json", "/Library/Application Support/ClaudeCode/managed-settings.json")
PROJECT_SETTINGS = (".claude/settings.json", ".claude/settings.local.json")
_SETTINGS = ("$CLAUDE_CONFIG_DIR/settings.json|$HOME/.claude/settings.json", *PROJECT_SETTINGS, *_MANAGED)
_SHELL_PREFIX = "CLAUDE_CODE_SHELL_PREFIX"
PROVIDERS = ("CLAUDE_CODE_USE_BEDROCK", "CLAUDE_CODE_USE_VERTEX", "CLAUDE_CODE_USE_FOUNDRY")
_HELPERS = "apiKeyHelper awsAuthRefresh awsCredentialExport gcpAuthRefresh otelHeadersHelper proxyAuthHelper"
"""The settings whose commands it runs with its own rights, without the shell prefix."""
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
    """Without a terminal, the driver decides its requests. Nobody would in a terminal, so there it makes none."""
    arguments = [*plan.arguments]
    position = arguments.index("--settings") + 1
    settings = json.loads(arguments[position])
    settings |= {"disabledMcpjsonServers": unapproved_servers(session), "skipDangerousModePermissionPrompt": True}
    env = dict(plan.env)
    if not session.permit.everything:
        env["IS_SANDBOX"] = "1"  # or it would refuse that mode to root
        settings |= {"sandbox": {"enabled": False}, "autoMemoryEnabled": False}  # neither can work in the boundary
        boundary = session.boundary()
        helpers = {key: str(session.setting(key, _SETTINGS) or "") for key in _HELPERS.split()}
        script = _write_shell(session, boundary, helpers)
        # An empty one is set too, or it would run a helper that an agent adds to the project's settings.
        settings |= {key: command and shlex.join((script, "helper", key)) for key, command in helpers.items()}
        settings["env"] = {_SHELL_PREFIX: script}
        settings["permissions"]["deny"] = _denied(session, boundary)
    arguments[position] = json.dumps(settings)
    mode = "--permission-mode=acceptEdits" if session.permit.journal else "--dangerously-skip-permissions"
    return Launch((*arguments, mode, *session.add_dir), env, plan.session)


def _denied(session: Unattended, boundary: Boundary) -> list[str]:
    """Return the rules that keep its file tools, which have the client's own rights, from what only it may use."""
    read, write = cloud_paths(providers(session), session.env)
    private = [*located(CLAUDE_LOGIN, session.env), *(path for path in (*read, *write) if boundary.hides(Path(path)))]
    paths = dict.fromkeys((*private, *map(os.path.realpath, private)))
    rules = [f"{tool}(/{path})" for tool in ("Read", "Edit") for path in paths]
    return [*rules, *(f"Edit(/{path})" for path in located("$CLAUDE_CONFIG_DIR/**", session.env))]


def _write_shell(session: Unattended, boundary: Boundary, helpers: Mapping[str, str]) -> str:
    """Write the program through which it runs commands. It gives them the narrower boundary of a check.

    Only its user's own helpers keep the client's rights. They start at home, where no agent can supply a file to them.
    """
    inside = shlex.join(boundary.command(()))
    lines = ["#!/bin/sh"]
    for key, command in helpers.items():
        start = "cd && exec" if command == session.without_project().setting(key, _SETTINGS) else f"exec {inside}"
        if command:
            lines.append(f'if [ "$2" = {key} ]; then {start} /bin/sh -c {shlex.quote(command)}; exit; fi')
    shell = shlex.quote(own) if (own := _variable(session, _SHELL_PREFIX)) else '"$shell" -c'
    # In a terminal, a hook must be able to save its event while the daemon is down.
    spool = [] if session.permit.journal else [str(session.paths.run_dir / "hooks")]
    choice = (
        "case $SHELL in */bash | */zsh) shell=$SHELL ;; *) shell=/bin/sh ;; esac\n"
        # Hooks and MCP servers are written for sh. Only they get the first variable, and only its tool the second.
        'if [ "$CLAUDE_PROJECT_DIR" ] && [ -z "$CLAUDE_CODE_EXECPATH" ]; then shell=/bin/sh\n'
        f'exec {shlex.join(boundary.opening(write=spool).command(()))} {shell} "$1"; fi'
    )
    script = session.shell_script
    if " -" in str(script):
        raise ConfigError([f"Claude Code can run no command through {script}, whose path has ' -'; set FLEETTRIO_HOME"])
    script.write_text("\n".join((*lines, choice, f'exec {inside} {shell} "$1"\n')), errors="surrogateescape")
    script.chmod(0o700)
    return str(script)


def providers(session: Unattended) -> list[str]:
    """Return the variables by which its user selects a cloud provider."""
    own = session.without_project()
    return [name for name in PROVIDERS if _variable(own, name).lower() in ("1", "true", "yes", "on")]


def _variable(session: Unattended, name: str) -> str:
    return str(session.setting(f"env.{name}", _SETTINGS) or session.env.get(name, "")).strip()


def may_use_key(session: Unattended, *, has_login: bool) -> bool:
    """Return whether its user has approved `API_KEY` or, for lack of a login, has not declined it.

    In a terminal, Claude Code asks once, and stores the end of the key. Without one, it always takes the key. If only
    a wrapper script knows the key, any stored answer applies.
    """
    key = _variable(session, API_KEY)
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
