"""The settings and variables that opencode gets in a run.

A project's settings can select a model, or give a provider another address, to which opencode would send its user's
key. So they count as they were at the run's first start of opencode, which is on the user's own commit. opencode cannot
be told to ignore a part of them. If agents have changed that part, it therefore loads nothing from the project, and is
given the earlier settings instead.
"""

import hashlib
import json
from pathlib import Path

import msgspec

from fleettrio.boundary.places import located
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import write_private
from fleettrio.integrations.harnesses.opencode.providers import chooses_free_provider, model_in, recent_model
from fleettrio.integrations.harnesses.opencode.settings import (
    NO_PROJECT_VARIABLE,
    PROVIDER_KEYS,
    Settings,
    effective_settings,
    given_settings,
    merged,
    project_files,
    read_files,
)
from fleettrio.integrations.harnesses.requirements import read_settings
from fleettrio.integrations.harnesses.unattended import Unattended

MOVED_VARIABLES = ("XDG_DATA_HOME", "XDG_STATE_HOME")
_PLUGIN = Path(__file__).with_name("run_plugin")


class _Project(msgspec.Struct, frozen=True):
    """The settings in a checkout."""

    settings: Settings
    unreadable: list[str]
    """The digests of the files that are not JSON. They may be once opencode has put in the variables that they name."""

    @property
    def guarded(self) -> list[object]:
        return [self.unreadable, *(self.settings.get(key) for key in ("model", *PROVIDER_KEYS))]


def run_settings(session: Unattended) -> Settings:
    """Return the settings to add to those in the environment. Raises `ConfigError`."""
    settings = _replacement(session) or {}
    if session.permit.model:
        settings["model"] = session.permit.model
    elif not model_in(_chosen(session)) and (recent := recent_model(session.env)):
        settings["model"] = recent
    if session.permit.everything:
        return settings

    variables = {name: located(f"${name}", session.env)[0] for name in MOVED_VARIABLES}
    plugin = {"package": _PLUGIN.as_uri(), "options": {"variables": variables, "directory": str(session.cwd)}}
    return merged([settings, {"plugins": [plugin]}])


def run_variables(session: Unattended) -> dict[str, str]:
    """Return the variables to add. Raises `ConfigError`."""
    variables = {}
    if not chooses_free_provider(merged([_chosen(session), run_settings(session)])):
        variables["OPENCODE_DISABLE_FREE_MODELS"] = "1"
    if not session.permit.everything:
        variables["OPENCODE_FILEWATCHER_DISABLE"] = "1"  # or it would apply an agent's edit of its settings at once
    if _replacement(session) is not None:
        variables[NO_PROJECT_VARIABLE] = "1"
    return variables


def _chosen(session: Unattended) -> Settings:
    """Return the settings without any edit of the run's agents."""
    if session.permit.everything:
        return effective_settings(session.env, session.cwd)
    return merged([effective_settings(session.env, session.run_folder), _first(session).settings])


def _replacement(session: Unattended) -> Settings | None:
    """Return what opencode gets in place of the project's settings, or None if it may load those."""
    if session.permit.everything:
        return None
    first = _first(session)
    if first.guarded == _current(session).guarded:
        return None
    given = given_settings(session.env)
    above = read_files(project_files(session.env, session.run_folder))  # it ignores those in the home folder too
    earlier = {key: value for key, value in merged([above, first.settings]).items() if key not in given}
    folders = (folder for folder in (session.cwd, *session.cwd.parents) if folder.is_relative_to(session.worktree))
    return merged([earlier, {"instructions": [str(folder / "AGENTS.md") for folder in folders]}])


def _first(session: Unattended) -> _Project:
    record = session.run_folder / "opencode-settings.json"
    if not record.exists():
        write_private(record, json.dumps(msgspec.to_builtins(_current(session))).encode(), replace=False)
    try:
        return msgspec.convert(read_settings(record), _Project)
    except msgspec.ValidationError:
        raise ConfigError([f"{record} is damaged; remove it, if no agent has changed opencode's settings"]) from None


def _current(session: Unattended) -> _Project:
    files = [file for file in project_files(session.env, session.cwd) if file.is_relative_to(session.worktree)]
    unreadable = [file for file in files if file.is_file() and read_settings(file) is None]
    return _Project(read_files(files), [*map(_digest, unreadable)])


def _digest(file: Path) -> str:
    try:
        with file.open("rb") as opened:
            return hashlib.file_digest(opened, "sha256").hexdigest()
    except OSError:  # opencode cannot read it either
        return ""
