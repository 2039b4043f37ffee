"""Find opencode's settings as it does. It also takes the spellings of version 1, such as `provider` for `providers`."""

import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from fleettrio.boundary.places import located
from fleettrio.integrations.edits.plans import home_of
from fleettrio.integrations.harnesses.requirements import read_settings

NO_PROJECT_VARIABLE = "OPENCODE_CONFIG_PROJECT_DISABLE"
PROVIDER_KEYS = ("provider", "providers")
_NAMES = ("opencode.json", "opencode.jsonc")
_MANAGED = Path("/etc/opencode")
type Settings = dict[str, Any]


def settings_folder(env: Mapping[str, str]) -> Path:
    return Path(located("$OPENCODE_CONFIG_DIR $XDG_CONFIG_HOME/opencode", env)[0])


def own_files(env: Mapping[str, str]) -> list[Path]:
    """Return the files of its user's settings. Those in the home folder apply to every project below it."""
    return all_files(env, home_of(env))


def all_files(env: Mapping[str, str], cwd: Path) -> list[Path]:
    """Return the files of the user's and the project's settings. A later one takes precedence."""
    named = map(Path, located("$OPENCODE_CONFIG", env))
    return [*(settings_folder(env) / name for name in _NAMES), *named, *project_files(env, cwd)]


def project_files(env: Mapping[str, str], cwd: Path) -> list[Path]:
    if env.get(NO_PROJECT_VARIABLE, env.get("OPENCODE_DISABLE_PROJECT_CONFIG", "")).lower() in ("1", "true"):
        return []
    folders = (*reversed(cwd.parents), cwd)
    places = (*folders, *(folder / ".opencode" for folder in folders))
    return [place / name for place in places for name in _NAMES]


def managed_files() -> list[Path]:
    return [_MANAGED / name for name in _NAMES]


def given_settings(env: Mapping[str, str]) -> Settings:
    """Return the settings in the environment, which take precedence over all but the managed ones."""
    try:
        settings = json.loads(env.get("OPENCODE_CONFIG_CONTENT", ""))
    except ValueError:
        return {}
    return settings if isinstance(settings, dict) else {}


def effective_settings(env: Mapping[str, str], cwd: Path) -> Settings:
    return merged([read_files(all_files(env, cwd)), given_settings(env), read_files(managed_files())])


def read_files(files: Iterable[Path]) -> Settings:
    return merged(map(read_settings, files))


def merged(documents: Iterable[object]) -> Settings:
    """Merge tables at every depth, and join the lists at the top, such as `permissions`."""
    result: Settings = {}
    for document in documents:
        if isinstance(document, dict):
            lists = [key for key in result if isinstance(result[key], list) and isinstance(document.get(key), list)]
            result = _overlaid(result, document) | {key: result[key] + document[key] for key in lists}
    return result


def _overlaid(old: Settings, new: Settings) -> Settings:
    tables = (key for key in old if isinstance(old[key], dict) and isinstance(new.get(key), dict))
    return old | new | {key: _overlaid(old[key], new[key]) for key in tables}
