"""Keep opencode from a free model that its user has not chosen. The provider of such a model may keep the project."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fleettrio.integrations.edits.plans import home_of
from fleettrio.integrations.harnesses.opencode.launch import RESUME
from fleettrio.integrations.harnesses.requirements import find_setting, read_settings
from fleettrio.integrations.harnesses.unattended import Unattended

_FREE_PROVIDER = "opencode"
_NO_MODEL = "unknown/unknown"


def has_provider(env: Mapping[str, str]) -> bool:
    """Return whether its user has logged in, or has configured a model or a provider."""
    home = home_of(env)
    return bool(_logins(env) or _setting("model", env, home) or _setting("provider", env, home))


def model_settings(env: Mapping[str, str], cwd: Path) -> dict[str, Any]:
    """Return the settings that select the model which its terminal would. `opencode acp` prefers a free one."""
    if _setting("model", env, cwd):
        return {}
    if model := _recent_model(env):
        return {"model": model}
    if _FREE_PROVIDER in _logins(env):
        return {}
    disabled = _setting("disabled_providers", env, cwd)
    return {"disabled_providers": [*(disabled if isinstance(disabled, list) else ()), _FREE_PROVIDER]}


def model_problem(selected: str, given: str, env: Mapping[str, str], cwd: Path) -> str:
    """Say why opencode must not work with the model that it has `selected`. It replaces one that it does not know."""
    wanted = given or str(_setting("model", env, cwd) or _recent_model(env))
    is_free = selected.startswith(f"{_FREE_PROVIDER}/") and _FREE_PROVIDER not in _logins(env)
    is_fallback = is_free or selected == _NO_MODEL
    if is_fallback and not wanted:
        return "opencode is not logged in; run `opencode auth login` on its host, or choose a model with --model"
    if wanted and (given or is_fallback) and not f"{selected}/".startswith(f"{wanted}/"):
        return (
            f"opencode lacks the model {wanted}, and would use {selected}; choose one of `opencode models` with --model"
        )
    return ""


def providers(session: Unattended) -> list[str]:
    """Return the provider of the model that its user has chosen or, without one, those in the user's settings.

    The last used model only narrows those down.
    """
    own = session.without_project()
    if model := own.permit.model or own.setting("model", RESUME.files):
        return [str(model).partition("/")[0]]
    recent = _recent_model(own.env).partition("/")[0]
    return [name for name in own.merged("provider", RESUME.files) if recent in ("", name)]


def _recent_model(env: Mapping[str, str]) -> str:
    state = Path(env.get("XDG_STATE_HOME") or home_of(env) / ".local/state")
    match read_settings(state / "opencode/model.json"):
        case {"recent": [{"providerID": str(provider), "modelID": str(model)}, *_]}:
            return f"{provider}/{model}"
    return ""


def _setting(key: str, env: Mapping[str, str], cwd: Path) -> object:
    return find_setting(key, RESUME.files, env, cwd)[0]


def _logins(env: Mapping[str, str]) -> list[str]:
    data = Path(env.get("XDG_DATA_HOME") or home_of(env) / ".local/share")
    logins = read_settings(data / "opencode/auth.json")
    providers = list(logins) if isinstance(logins, dict) else []
    return [*providers, _FREE_PROVIDER] if "OPENCODE_API_KEY" in env else providers
