"""Keep opencode from a free model that its user has not chosen. The provider of such a model may keep the project."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fleettrio.integrations.edits.plans import home_of
from fleettrio.integrations.harnesses.opencode.launch import RESUME
from fleettrio.integrations.harnesses.requirements import find_setting, read_settings

__all__ = ("has_provider", "model_settings")

_FREE_PROVIDER = "opencode"


def has_provider(env: Mapping[str, str]) -> bool:
    """Return whether its user has logged in, or has configured a model or a provider."""
    home = home_of(env)
    return bool(_logins(env) or _setting("model", env, home) or _setting("provider", env, home))


def model_settings(env: Mapping[str, str], cwd: Path) -> dict[str, Any]:
    """Return the settings that select the model which its terminal would. `opencode acp` prefers a free one."""
    if _setting("model", env, cwd):
        return {}
    state = Path(env.get("XDG_STATE_HOME") or home_of(env) / ".local/state")
    match read_settings(state / "opencode/model.json"):
        case {"recent": [{"providerID": str(provider), "modelID": str(model)}, *_]}:
            return {"model": f"{provider}/{model}"}
    if _FREE_PROVIDER in _logins(env) or not has_provider(env):
        return {}
    disabled = _setting("disabled_providers", env, cwd)
    return {"disabled_providers": [*(disabled if isinstance(disabled, list) else ()), _FREE_PROVIDER]}


def _setting(key: str, env: Mapping[str, str], cwd: Path) -> object:
    return find_setting(key, RESUME.files, env, cwd)[0]


def _logins(env: Mapping[str, str]) -> list[str]:
    data = Path(env.get("XDG_DATA_HOME") or home_of(env) / ".local/share")
    logins = read_settings(data / "opencode/auth.json")
    return [*logins] if isinstance(logins, dict) else []
