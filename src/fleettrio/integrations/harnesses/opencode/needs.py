"""opencode in the boundary of a run. Its commands have its own rights, so it gets copies of its data and its state.

Its settings stay where they are, and are read-only.
"""

import contextlib
import glob
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from fleettrio._util.files import make_folder
from fleettrio.boundary.credentials import opencode_service_files
from fleettrio.boundary.places import create, located
from fleettrio.boundary.rules import Boundary
from fleettrio.integrations.edits.conflicts import lookup
from fleettrio.integrations.harnesses import user_files
from fleettrio.integrations.harnesses.folder_copy import FolderCopy
from fleettrio.integrations.harnesses.logins import Login
from fleettrio.integrations.harnesses.needs import Needs, OwnFolder
from fleettrio.integrations.harnesses.opencode.login_database import LoginDatabase, database_of
from fleettrio.integrations.harnesses.opencode.providers import providers
from fleettrio.integrations.harnesses.opencode.run_settings import MOVED_VARIABLES
from fleettrio.integrations.harnesses.opencode.settings import own_files, settings_folder
from fleettrio.integrations.harnesses.requirements import read_settings
from fleettrio.integrations.harnesses.unattended import Unattended

_NAME = "opencode"
_OTHER_SETTINGS = "$HOME/.opencode $HOME/.claude/skills $OPENCODE_MODELS_PATH"
_TERMINAL_SETTINGS = "cli.json"


def _prepare(session: Unattended, boundary: Boundary) -> Boundary:
    env = session.env
    create([f"{settings_folder(env)}/"])  # it does not start without this folder
    copy = FolderCopy(_OWN_FOLDER, env)
    data, state = copy.folder.parent, copy.private / "state"
    own_data, own_state = (Path(located(f"${name}", env)[0]) for name in MOVED_VARIABLES)
    with copy.locked():
        make_folder(state / _NAME)
        copy.mirror(own_state / _NAME / "model.json", state / _NAME / "model.json")  # the last used model
        _link_other_programs(own_data, data)
        _link_other_programs(own_state, state)

    readable = user_files.openable(_named_by_user(env, boundary), boundary)
    wider = boundary.opening(write=[str(copy.folder), str(state / _NAME)], read=readable)
    moved = {"XDG_DATA_HOME": str(data), "XDG_STATE_HOME": str(state), "OPENCODE_DB": database_of(env).name}
    return wider.closing(opencode_service_files(env)).setting(**moved)


def _link_other_programs(own: Path, moved: Path) -> None:
    """Let a program that inherits the moved variable find its folder, as a shim of mise must. A link opens nothing."""
    names = set(os.listdir(own)) if own.is_dir() else set()
    for name in names - {_NAME}:
        link = moved / name
        if not (link.is_symlink() and link.readlink() == own / name):
            link.unlink(missing_ok=True)
            link.symlink_to(own / name)


def _named_by_user(env: Mapping[str, str], boundary: Boundary) -> Iterator[str]:
    yield from user_files.client_program(_NAME, env, boundary)
    others = located(f"{_OTHER_SETTINGS} {user_files.SHARED_INSTRUCTIONS}", env)
    yield from user_files.with_link_targets([str(settings_folder(env)), *map(str, own_files(env)), *others])

    for file in (*own_files(env), settings_folder(env) / _TERMINAL_SETTINGS):
        if boundary.may_write(file):
            continue
        settings = read_settings(file)
        plugins = [lookup(settings, key) for key in ("plugin", "plugins")]
        commands = [lookup(settings, key) for key in ("formatter", "lsp")]
        yield from user_files.named_programs([plugins, commands], env, boundary)
        yield from user_files.plugin_folders(plugins, env, boundary)
        for servers in (lookup(settings, "mcp"), lookup(settings, "mcp", "servers")):
            yield from user_files.server_programs(servers, env, boundary)
        yield from user_files.named_paths(lookup(settings, "skills"), env)
        for pattern in user_files.named_paths(lookup(settings, "instructions"), env):
            yield from filter(os.path.isfile, glob.glob(pattern))

        with contextlib.suppress(OSError):  # a file that its settings include may have a key
            for name in re.findall(r"\{file:([^}]+)\}", file.read_text(errors="replace")):
                yield from user_files.named_files([name, str(file.parent / name)], env)


def _readable_settings(env: Mapping[str, str]) -> list[Path]:
    """Return the user's settings, with the file of version 1, which may still have a key."""
    return [*own_files(env), *(settings_folder(env) / name for name in (_TERMINAL_SETTINGS, "config.json"))]


def _account(login: object) -> tuple[object, ...]:
    """The form of the time counts too, because opencode can read none of its logins if one is malformed."""
    value = lookup(login, "value")
    expires = lookup(value, "expires")
    has_valid_time = type(expires) is int and 0 <= expires < 2**53
    details = (lookup(value, "metadata", key) for key in ("accountID", "enterpriseUrl", "serverUrl"))
    return lookup(login, "integration_id"), lookup(value, "type"), lookup(value, "methodID"), has_valid_time, *details


_OWN_FOLDER = OwnFolder(
    locate=lambda env: database_of(env).parent,
    copy_name=f"data/{_NAME}",
    settings=_readable_settings,
    logins=(
        Login(
            store=LoginDatabase,
            access_key="value.access",
            refresh_key="value.refresh",
            time_key="value.expires",
            account=_account,
        ),
    ),
)
NEEDS = Needs(prepare=_prepare, providers=providers, own_folder=_OWN_FOLDER)
