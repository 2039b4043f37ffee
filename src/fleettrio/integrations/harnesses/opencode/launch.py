"""The environment that starts opencode as an agent."""

import json
from collections.abc import Mapping
from typing import Any

from fleettrio.errors import ConfigError
from fleettrio.integrations.edits.entries import is_our_server
from fleettrio.integrations.harnesses.launch import Launch, option_value
from fleettrio.integrations.harnesses.opencode import configuration
from fleettrio.integrations.harnesses.opencode.run_settings import run_settings, run_variables
from fleettrio.integrations.harnesses.requirements import Requirements
from fleettrio.integrations.harnesses.resume import Resume
from fleettrio.integrations.harnesses.unattended import Unattended

UTILITIES = frozenset(
    {"acp", "api", "auth", "debug", "mcp", "models", "pair", "plugin", "reload", "serve", "service", "session"}
    | {"stats", "uninstall", "update", "upgrade"}
)
_SESSION_COMMANDS = ("mini", "run")
_STANDALONE = "--standalone"
_FOLDERS = ("$OPENCODE_CONFIG_DIR", "$XDG_CONFIG_HOME/opencode", "$HOME/.config/opencode", ".opencode", ".")
RESUME = Resume(
    arguments=("--session",),
    flags=frozenset({"--auto", "--continue", "-c", "--print-logs", _STANDALONE}),
    options=frozenset({"--log-level"}),
    takes_prompt=False,
    selectors=frozenset({"--continue", "-c", "--prompt", "--session", "-s"}),
    variables=("OPENCODE_CONFIG", "OPENCODE_CONFIG_DIR", "XDG_DATA_HOME"),
    files=("$OPENCODE_CONFIG", *(f"{folder}/opencode.{kind}" for folder in _FOLDERS for kind in ("json", "jsonc"))),
)
_CONFIG = "OPENCODE_CONFIG_CONTENT"
REQUIREMENTS = Requirements(package="@opencode/cli", version="2.2.5", former_package="opencode-ai")


def launch(_program: str, arguments: tuple[str, ...], env: Mapping[str, str]) -> Launch:
    if option_value(arguments, ("--server",)):
        raise ConfigError(
            ["opencode: with --server, the session would run without fleettrio's plugin and tools"],
            hint="remove that option, or attach the session with `fleettrio attach --transport http`",
        )
    variables = with_config(env, configuration.config()) | configuration.environment()
    return Launch(_with_own_server(arguments), variables, session=option_value(arguments, ("--session", "-s")))


def _with_own_server(arguments: tuple[str, ...]) -> tuple[str, ...]:
    """Keep the session out of the shared server, whose plugins and tools have the identity of its first session."""
    if _STANDALONE in arguments:
        return arguments
    if arguments and arguments[0] in _SESSION_COMMANDS:  # each has its own options
        return (arguments[0], _STANDALONE, *arguments[1:])
    return (_STANDALONE, *arguments)


def with_config(env: Mapping[str, str], ours: Mapping[str, Any]) -> dict[str, str]:
    """Return the variable that adds these settings to the user's. Raises `ConfigError`."""
    given = env.get(_CONFIG, "")
    try:
        theirs = json.loads(given) if given.strip() else {}
        if not isinstance(theirs, dict):
            raise ValueError("expected an object")
    except ValueError as problem:
        raise ConfigError(
            [f"{_CONFIG} is set, but is not a valid JSON object: {problem}"],
            hint=f"fix or unset {_CONFIG}",
        ) from None
    return {_CONFIG: json.dumps(_added(theirs, ours))}


def _added(theirs: object, ours: object) -> object:
    """Join lists and merge objects. Any other value of ours replaces theirs."""
    if is_our_server(ours):  # a nested session inherits the variable, and the two commands must not be joined
        return ours
    if isinstance(theirs, list) and isinstance(ours, list):
        return [*theirs, *ours]
    if isinstance(theirs, dict) and isinstance(ours, dict):
        return theirs | {key: _added(theirs.get(key), value) for key, value in ours.items()}
    return ours


def permit(plan: Launch, session: Unattended) -> Launch:
    env = {**plan.env, **with_config(plan.env, run_settings(session)), **run_variables(session)}
    return Launch((*plan.arguments, "--auto"), env, plan.session)
