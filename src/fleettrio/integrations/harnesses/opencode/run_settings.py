"""The settings that opencode gets inside the boundary of a run, through the plugin `run_settings.js`.

A project's settings can give a provider another address, to which opencode would send its user's key. So they count as
they were at the run's first start of opencode, which is on the user's own commit.
"""

import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from fleettrio.boundary.places import located
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import write_private
from fleettrio.integrations.edits.conflicts import lookup
from fleettrio.integrations.harnesses.requirements import read_settings
from fleettrio.integrations.harnesses.unattended import Unattended

MOVED_VARIABLES = ("XDG_DATA_HOME", "XDG_STATE_HOME")
_NAMES = ("opencode.json", "opencode.jsonc")
_OWN_FOLDERS = "$XDG_CONFIG_HOME/opencode $HOME/.opencode $OPENCODE_CONFIG_DIR"
_MANAGED = Path("/etc/opencode")
_PLUGIN = Path(__file__).with_suffix(".js")
type _Table = dict[str, Any]


def run_settings(session: Unattended) -> _Table:
    """Return the settings to add. Raises `ConfigError`."""
    if session.permit.everything:
        return {}
    variables = {name: located(f"${name}", session.env)[0] for name in MOVED_VARIABLES}
    return {"plugin": [[_PLUGIN.as_uri(), {"variables": variables, "providers": _changed_providers(session)}]]}


def own_files(env: Mapping[str, str]) -> list[Path]:
    """Return the files of its user's settings. A later one takes precedence."""
    in_folders = (Path(folder, name) for folder in located(_OWN_FOLDERS, env) for name in _NAMES)
    named = located("$OPENCODE_CONFIG", env)
    return [*map(Path, located("$XDG_CONFIG_HOME/opencode/config.json", env)), *in_folders, *map(Path, named)]


def _changed_providers(session: Unattended) -> _Table:
    """Return the earlier settings of each provider that agents have changed, or None if it had none."""
    current = _providers(map(read_settings, _project_files(session)))
    record = session.run_folder / "opencode-providers.json"
    if not record.exists():
        write_private(record, json.dumps(current).encode(), replace=False)
    first = read_settings(record)
    if not isinstance(first, dict):
        raise ConfigError([f"{record} is damaged; remove it, if no agent has changed opencode's providers"])

    changed = [name for name in current.keys() | first.keys() if current.get(name) != first.get(name)]
    if not changed:
        return {}
    given = json.loads(session.env.get("OPENCODE_CONFIG_CONTENT", "").strip() or "{}")
    managed = (read_settings(_MANAGED / name) for name in _NAMES)
    trusted = _providers([*map(read_settings, own_files(session.env)), {"provider": first}, given, *managed])
    return {name: trusted.get(name) for name in changed}


def _project_files(session: Unattended) -> list[Path]:
    folders = [folder for folder in (session.cwd, *session.cwd.parents) if folder.is_relative_to(session.worktree)]
    places = (*reversed(folders), *(folder / ".opencode" for folder in folders))
    return [place / name for place in places for name in _NAMES]


def _providers(documents: Iterable[object]) -> _Table:
    merged: _Table = {}
    for document in documents:
        for key in ("providers", "provider"):  # it also takes the spelling of version 2
            if isinstance(table := lookup(document, key), dict):
                merged = _merged(merged, table)
    return merged


def _merged(old: _Table, new: _Table) -> _Table:
    tables = (key for key in old if isinstance(old[key], dict) and isinstance(new.get(key), dict))
    return old | new | {key: _merged(old[key], new[key]) for key in tables}
