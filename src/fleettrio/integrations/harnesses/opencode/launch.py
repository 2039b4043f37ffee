"""The environment that starts opencode as an agent."""

import json
from collections.abc import Mapping
from typing import Any

from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses.launch import Launch, option_value
from fleettrio.integrations.harnesses.opencode import configuration
from fleettrio.integrations.harnesses.opencode.run_settings import run_settings
from fleettrio.integrations.harnesses.requirements import Requirements
from fleettrio.integrations.harnesses.resume import Resume
from fleettrio.integrations.harnesses.unattended import Unattended

UTILITIES = frozenset(
    {"acp", "agent", "auth", "completion", "db", "debug", "export", "github", "import", "mcp", "models", "plugin"}
    | {"pr", "providers", "serve", "session", "stats", "uninstall", "upgrade", "web"}
)
_FOLDERS = ("$OPENCODE_CONFIG_DIR", "$XDG_CONFIG_HOME/opencode", "$HOME/.config/opencode", ".opencode", ".")
RESUME = Resume(
    arguments=("--session",),
    flags=frozenset({"--auto", "--continue", "-c", "--fork", "--print-logs", "--pure"}),
    options=frozenset({"--agent", "--hostname", "--log-level", "--model", "-m", "--port"}),
    takes_prompt=False,
    selectors=frozenset({"--continue", "-c", "--fork", "--prompt", "--session", "-s"}),
    variables=("OPENCODE_CONFIG", "OPENCODE_CONFIG_DIR", "OPENCODE_PERMISSION", "XDG_DATA_HOME"),
    files=("$OPENCODE_CONFIG", *(f"{folder}/opencode.{kind}" for folder in _FOLDERS for kind in ("json", "jsonc"))),
)
_CONFIG = "OPENCODE_CONFIG_CONTENT"
REQUIREMENTS = Requirements(options=("--pure",), variables=("OPENCODE_PURE",), only_warns=True)


def launch(_program: str, arguments: tuple[str, ...], env: Mapping[str, str]) -> Launch:
    ours = configuration.config()
    session = option_value(arguments, ("--session", "-s"))
    return Launch(arguments, with_config(env, ours) | configuration.environment(), session=session)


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
    for key, value in ours.items():
        old = theirs.get(key) or ()
        if isinstance(value, list):
            theirs[key] = [*old, *value]
        else:
            theirs[key] = dict(old) | value if isinstance(value, dict) else value
    return {_CONFIG: json.dumps(theirs)}


def permit(plan: Launch, session: Unattended) -> Launch:
    env = {**plan.env, **with_config(plan.env, run_settings(session))}
    return Launch((*plan.arguments, "--auto"), env, plan.session)
