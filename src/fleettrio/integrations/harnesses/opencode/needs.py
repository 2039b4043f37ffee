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
from fleettrio.boundary.places import create, located
from fleettrio.boundary.rules import Boundary
from fleettrio.integrations.edits.conflicts import lookup
from fleettrio.integrations.harnesses import user_files
from fleettrio.integrations.harnesses.folder_copy import FolderCopy
from fleettrio.integrations.harnesses.needs import Login, Needs, OwnFolder
from fleettrio.integrations.harnesses.opencode.providers import providers
from fleettrio.integrations.harnesses.opencode.run_settings import MOVED_VARIABLES, own_files
from fleettrio.integrations.harnesses.requirements import read_settings
from fleettrio.integrations.harnesses.unattended import Unattended

_NAME = "opencode"
_SETTINGS = """$XDG_CONFIG_HOME/opencode $OPENCODE_CONFIG_DIR $OPENCODE_CONFIG $OPENCODE_TUI_CONFIG $HOME/.opencode
    $OPENCODE_MODELS_PATH $HOME/.claude/CLAUDE.md $HOME/.claude/skills"""
_STATE = ("model.json", "kv.json")
"""The last used model, and the answers to its dialogs."""


def _prepare(session: Unattended, boundary: Boundary) -> Boundary:
    env = session.env
    create(located("$XDG_CONFIG_HOME/opencode/", env))  # it does not start without this folder
    copy = FolderCopy(_OWN_FOLDER, env)
    data, state = copy.folder.parent, copy.private / "state"
    own_data, own_state = (Path(located(f"${name}", env)[0]) for name in MOVED_VARIABLES)
    with copy.locked():
        make_folder(state / _NAME)
        for name in _STATE:
            copy.mirror(own_state / _NAME / name, state / _NAME / name)
        _link_other_programs(own_data, data)
        _link_other_programs(own_state, state)

    readable = user_files.openable(_named_by_user(env, boundary), boundary)
    wider = boundary.opening(write=[str(copy.folder), str(state / _NAME)], read=readable)
    return wider.setting(XDG_DATA_HOME=str(data), XDG_STATE_HOME=str(state), OPENCODE_DB="")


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
    yield from user_files.with_link_targets(located(f"{_SETTINGS} {user_files.SHARED_INSTRUCTIONS}", env))

    for file in own_files(env):
        if boundary.may_write(file):
            continue
        settings = read_settings(file)
        commands = [lookup(settings, key) for key in ("plugin", "formatter", "lsp")]
        yield from user_files.named_programs(commands, env, boundary)
        yield from user_files.server_programs(lookup(settings, "mcp"), env, boundary)
        yield from user_files.named_paths(lookup(settings, "skills", "paths"), env)
        for pattern in user_files.named_paths(lookup(settings, "instructions"), env):
            yield from filter(os.path.isfile, glob.glob(pattern))

        with contextlib.suppress(OSError):  # it does not start without a file that its settings include
            for name in re.findall(r"\{file:([^}]+)\}", file.read_text(errors="replace")):
                yield from user_files.named_files([name, str(file.parent / name)], env)


_OWN_FOLDER = OwnFolder(
    locate=lambda env: Path(located("$XDG_DATA_HOME/opencode", env)[0]),
    copy_name=f"data/{_NAME}",
    settings=own_files,
    logins=(
        Login(
            name="auth.json",
            is_table=True,
            access_key="access",
            refresh_key="refresh",
            time_key="expires",
            account=lambda login: tuple(lookup(login, key) for key in ("type", "accountId", "enterpriseUrl")),
        ),
        Login(
            name="mcp-auth.json",
            is_table=True,
            access_key="tokens.accessToken",
            refresh_key="tokens.refreshToken",
            time_key="tokens.expiresAt",
            account=lambda login: (lookup(login, "serverUrl"),),
        ),
    ),
)
NEEDS = Needs(prepare=_prepare, providers=providers, own_folder=_OWN_FOLDER)
