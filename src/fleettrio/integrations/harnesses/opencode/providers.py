"""Keep opencode from a model that its user has not chosen. The provider of a free one may keep the project."""

from collections.abc import Mapping
from pathlib import Path

from fleettrio.boundary.places import located
from fleettrio.integrations.edits.conflicts import lookup
from fleettrio.integrations.edits.plans import home_of
from fleettrio.integrations.harnesses.opencode.login_database import database_of, read_logins
from fleettrio.integrations.harnesses.opencode.settings import (
    PROVIDER_KEYS,
    Settings,
    effective_settings,
    managed_files,
    own_files,
    read_files,
)
from fleettrio.integrations.harnesses.requirements import read_settings
from fleettrio.integrations.harnesses.unattended import Unattended

NOT_LOGGED_IN = "opencode is not logged in; run `opencode auth login` on its host, or choose a model with --model"
_FREE_PROVIDERS = ("opencode/", "opencode-go/")
_MCP_LOGIN = "mcp_"


def has_provider(env: Mapping[str, str]) -> bool:
    """Return whether its user has logged in, or has configured a model or a provider."""
    settings = effective_settings(env, home_of(env))
    return bool(model_in(settings) or _provider_names(settings) or env.get("OPENCODE_API_KEY") or _may_have_login(env))


def model_in(settings: object) -> str:
    """Return the model of these settings or of an agent in them, as `PROVIDER/MODEL`, or ""."""
    match lookup(settings, "model"):
        case str(name):
            return name
        case {"providerID": str(provider), "model": str(model)}:
            return f"{provider}/{model}"
    return ""


def recent_model(env: Mapping[str, str]) -> str:
    """Return the model that its terminal would use if the settings name none. `opencode acp` ignores it."""
    match read_settings(Path(located("$XDG_STATE_HOME/opencode/model.json", env)[0])):
        case {"recent": [{"providerID": str(provider), "modelID": str(model)}, *_]}:
            return f"{provider}/{model}"
    return ""


def chooses_free_provider(settings: Settings) -> bool:
    """Return whether the settings name a model of a provider that has free ones."""
    models = [model_in(settings), str(settings.get("small_model"))]
    for agents in (settings.get("agent"), settings.get("agents")):
        if isinstance(agents, dict):
            models += map(model_in, agents.values())
    return any(model.startswith(_FREE_PROVIDERS) for model in models)


def model_problem(selected: str, wanted: str) -> str:
    """Say why opencode must not work with the model that it has `selected`. It replaces one that it does not know."""
    name = wanted.partition("#")[0]  # a variant may follow
    is_computed = "{" in name  # as in `{env:MODEL}`
    if not name or is_computed or f"{selected}/".startswith(f"{name}/"):
        return ""
    return f"opencode lacks the model {wanted}, and would use {selected}; choose one of `opencode models` with --model"


def providers(session: Unattended) -> list[str]:
    """Return the provider of the model that its user has chosen or, without one, those in the user's settings.

    The last used model only narrows those down.
    """
    own = read_files((*own_files(session.env), *managed_files()))
    if model := session.permit.model or model_in(own):
        return [model.partition("/")[0]]
    recent = recent_model(session.env).partition("/")[0]
    return [name for name in _provider_names(own) if recent in ("", name)]


def _provider_names(settings: Settings) -> list[str]:
    tables = (settings.get(key) for key in PROVIDER_KEYS)
    return [name for table in tables if isinstance(table, dict) for name in table]


def _may_have_login(env: Mapping[str, str]) -> bool:
    try:
        logins = read_logins(database_of(env))
    except OSError:  # the agent's start says why
        return True
    names = (login.get("integration_id") for login in logins.values())
    return any(name and not name.startswith(_MCP_LOGIN) for name in names)
