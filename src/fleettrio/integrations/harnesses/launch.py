"""Build the command line that starts a harness with fleettrio's hooks and tools, without writing any file.

The user's arguments are passed last and unchanged. Subcommands that start no session, such as `claude mcp list` or
`codex login`, run unmodified and create no agent.
"""

from __future__ import annotations

import json
import re
import subprocess
import uuid
from collections.abc import Callable, Mapping, Sequence

import msgspec

from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses import claude, codex, opencode
from fleettrio.integrations.harnesses.programs import MCP_NAME

__all__ = ("HARNESSES", "INSTALL", "Launch", "plan")

_UUID = re.compile(r"[0-9a-f]{8}-(?:[0-9a-f]{4}-){3}[0-9a-f]{12}")
_HELP_S = 15.0


class Launch(msgspec.Struct, frozen=True):
    """The arguments and additional environment variables with which to run a harness."""

    arguments: tuple[str, ...]
    env: Mapping[str, str] = msgspec.field(default_factory=dict)
    session: str = ""
    """The harness's session id, if it is known in advance."""
    is_agent: bool = True
    """False for a subcommand that starts no session."""


def plan(harness: str, program: str, arguments: Sequence[str], env: Mapping[str, str]) -> Launch:
    """Return how to start `program`, the executable of `harness`, with the user's `arguments`.

    May run `program --help` once. Raise `ConfigError` if the arguments conflict with fleettrio's.
    """
    return HARNESSES[harness](program, tuple(arguments), env)


def _claude(_program: str, arguments: tuple[str, ...], _env: Mapping[str, str]) -> Launch:
    if _is_utility(arguments, _CLAUDE_UTILITIES):
        return Launch(arguments, is_agent=False)
    if any(arg == "--settings" or arg.startswith("--settings=") for arg in arguments):
        raise ConfigError(
            ["cannot pass --settings: claude accepts it only once, and fleettrio needs it for its hooks"],
            hint="put your settings in a settings file, or run `fleettrio setup claude` and then plain `claude`",
        )
    session = _option_value(arguments, ("--session-id", "--resume", "-r"))
    is_given = any(arg.partition("=")[0] in _CLAUDE_SESSION for arg in arguments)
    session_args = () if is_given else ("--session-id", session := str(uuid.uuid4()))
    known = session if _UUID.fullmatch(session) and "--fork-session" not in arguments else ""
    servers = {"mcpServers": {MCP_NAME: claude.mcp_entry()}}
    # --mcp-config consumes all arguments up to the next option, so it must not directly precede the user's prompt.
    config_args = ("--mcp-config", json.dumps(servers), "--settings", json.dumps(claude.settings()))
    return Launch((*config_args, *session_args, *arguments), session=known)


_CLAUDE_SESSION = frozenset({"--session-id", "--resume", "-r", "--continue", "-c", "--from-pr", "--teleport"})
_CLAUDE_UTILITIES = frozenset(
    {"agents", "auth", "auto-mode", "config", "doctor", "install", "mcp", "migrate-installer", "plugin", "plugins"}
    | {"project", "remote-control", "setup-token", "update", "upgrade"}
)


def _codex(program: str, arguments: tuple[str, ...], _env: Mapping[str, str]) -> Launch:
    if _is_utility(arguments, _CODEX_UTILITIES):
        return Launch(arguments, is_agent=False)
    first = arguments[0] if arguments else ""
    # Without --no-daemon, a shared server starts the hooks and tools, with the identity of its first session.
    is_headless = first in ("exec", "e", "review")
    no_daemon = () if is_headless or not _supports(program, "--no-daemon") else ("--no-daemon",)
    overrides = [arg for value in codex.overrides(required=True) for arg in ("-c", value)]
    is_resumed = first == "resume" and len(arguments) > 1 and _UUID.fullmatch(arguments[1])
    return Launch((*no_daemon, *overrides, *arguments), session=arguments[1] if is_resumed else "")


_CODEX_UTILITIES = frozenset(
    {"agents", "app-server", "apply", "a", "archive", "cloud", "completion", "debug", "delete", "doctor", "exec-server"}
    | {"features", "help", "login", "logout", "mcp", "mcp-server", "migrate-nfs-db", "migrate-rollouts", "plugin"}
    | {"queue", "remote-control", "sandbox", "unarchive", "update"}
)


def _supports(program: str, option: str) -> bool:
    """Return whether the program's help mentions `option`. An older version would refuse to start with it."""
    try:
        done = subprocess.run([program, "--help"], capture_output=True, timeout=_HELP_S, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return False
    return option.encode() in done.stdout


def _opencode(_program: str, arguments: tuple[str, ...], env: Mapping[str, str]) -> Launch:
    if _is_utility(arguments, _OPENCODE_UTILITIES):
        return Launch(arguments, is_agent=False)
    given = env.get(_OPENCODE_CONFIG, "")
    try:
        theirs = json.loads(given) if given.strip() else {}
        if not isinstance(theirs, dict):
            raise ValueError("expected an object")
    except ValueError as problem:
        raise ConfigError(
            [f"{_OPENCODE_CONFIG} is set, but is not a valid JSON object: {problem}"],
            hint=f"fix or unset {_OPENCODE_CONFIG}",
        ) from None
    ours = opencode.config()
    merged = {
        **theirs,
        "plugin": [*theirs.get("plugin", []), *ours["plugin"]],
        "mcp": {**theirs.get("mcp", {}), **ours["mcp"]},
    }
    session = _option_value(arguments, ("--session", "-s"))
    return Launch(arguments, {_OPENCODE_CONFIG: json.dumps(merged), **opencode.environment()}, session=session)


_OPENCODE_CONFIG = "OPENCODE_CONFIG_CONTENT"
_OPENCODE_UTILITIES = frozenset(
    {"acp", "agent", "auth", "completion", "db", "debug", "export", "github", "import", "mcp", "models", "plugin"}
    | {"pr", "providers", "serve", "session", "stats", "uninstall", "upgrade", "web"}
)


def _is_utility(arguments: tuple[str, ...], subcommands: frozenset[str]) -> bool:
    """Return whether the arguments select a command that starts no session."""
    return arguments[:1] != () and (arguments[0] in subcommands or arguments[0] in ("-h", "--help", "-v", "--version"))


def _option_value(arguments: tuple[str, ...], options: tuple[str, ...]) -> str:
    """Return the value of the first of `options` given, as `--option value` or `--option=value`; empty if none."""
    for index, arg in enumerate(arguments):
        option, sign, value = arg.partition("=")
        if option in options:
            follows = arguments[index + 1] if index + 1 < len(arguments) else ""
            return value if sign else "" if follows.startswith("-") else follows
    return ""


HARNESSES: Mapping[str, Callable[[str, tuple[str, ...], Mapping[str, str]], Launch]] = {
    "claude": _claude,
    "codex": _codex,
    "opencode": _opencode,
}
INSTALL = {
    "claude": "npm install -g @anthropic-ai/claude-code",
    "codex": "npm install -g @openai/codex",
    "opencode": "npm install -g opencode-ai",
}
"""The command that installs each harness."""
