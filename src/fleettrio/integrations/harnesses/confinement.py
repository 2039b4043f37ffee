"""Start the client of a run's built-in profile inside the run's boundary, with the few more paths that it needs."""

import contextlib
import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from fleettrio.boundary.credentials import cloud_paths
from fleettrio.boundary.places import create, located
from fleettrio.boundary.rules import Boundary
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import write_private
from fleettrio.integrations.harnesses.claude import launch as claude
from fleettrio.integrations.harnesses.codex import launch as codex
from fleettrio.integrations.harnesses.opencode import providers as opencode
from fleettrio.integrations.harnesses.requirements import read_settings
from fleettrio.integrations.harnesses.unattended import Unattended

_FOLDERS = {
    "claude": "$CLAUDE_CONFIG_DIR/",
    "codex": "$CODEX_HOME/",
    "opencode": "$XDG_DATA_HOME/opencode/ $XDG_STATE_HOME/opencode/",
}
"""Each saves a refreshed login by a rename there, so no part of it can be protected."""
CONFINED = frozenset(_FOLDERS)
"""The clients whose folders are known."""
SHARING_LOGIN = CONFINED - {"claude"}
"""Those whose commands have the client's own rights, and so can read its credentials."""
_CHOSEN_PROVIDERS = {"claude": claude.providers, "codex": codex.providers, "opencode": opencode.providers}
_CODEX_SETTINGS = "$CODEX_HOME/config.toml $CODEX_HOME/hooks.json"
_CODEX_INSTRUCTIONS = """$CODEX_HOME/AGENTS.md $CODEX_HOME/AGENTS.override.md $CODEX_HOME/.env $CODEX_HOME/agents
    $CODEX_HOME/rules $CODEX_HOME/skills"""
"""The other files and folders that steer its later sessions."""
_CODEX_STATE = ("notice", "projects", "tui")
"""The tables that Codex writes by itself."""


def confined(client: str, argv: Sequence[str], session: Unattended) -> Sequence[str]:
    """Return the command line with which a client starts. Blocks briefly, and may raise `ConfigError`."""
    if session.permit.everything or client not in CONFINED:
        return argv
    env = session.env
    has_terminal = not session.permit.journal
    create(folders := located(_FOLDERS[client], env))
    boundary = session.boundary()
    read, write = cloud_paths(_pinned_providers(client, session, boundary), env)
    write += folders
    if client == "opencode":  # it does not start without this folder
        create(located("$XDG_CONFIG_HOME/opencode/", env))
    if client == "claude":
        read.append(str(session.shell_script))
        # It would write this file without its lock, which is outside. Only its terminal has to.
        (write if has_terminal else read).extend(located("$HOME/.claude.json", env))
    if has_terminal:
        write.append(str(session.paths.run_dir / "hooks"))
    return boundary.opening(write=write, read=read).client_command(argv)


def is_confinable(client: str) -> bool:
    return client in CONFINED


def shares_login(client: str) -> bool:
    """Return whether a client's commands have its own rights, and so can read its login."""
    return client in SHARING_LOGIN


def login_files(env: Mapping[str, str]) -> list[str]:
    """Return the logins that agents' commands can read."""
    return [*filter(os.path.isfile, located("$CODEX_HOME/auth.json $XDG_DATA_HOME/opencode/auth.json", env))]


def _pinned_providers(client: str, session: Unattended, boundary: Boundary) -> set[str]:
    """Return the providers whose credentials the client may use. Raises `ConfigError` if it would lack some.

    Its agent may be able to write its user's settings. So they count only for a provider that they have selected at
    every start, which a file outside the boundary records. Variables, `--model` and the system's settings always count.
    """
    providers = _CHOSEN_PROVIDERS[client]
    variables = {name: session.env.get(name, "") for name in claude.PROVIDERS}
    given = providers(replace(session, env=variables | {"HOME": os.devnull}))
    env = {name: value for name, value in session.env.items() if name not in variables}
    selected = sorted(providers(replace(session, env=env, permit=replace(session.permit, model=""))))
    record = session.paths.state_dir / "providers" / f"{client}.json"
    recorded = (read_settings(record) or ()) if os.path.lexists(record) else selected
    pinned = [name for name in selected if name in recorded]
    if pinned != read_settings(record):
        write_private(record, json.dumps(pinned).encode(), replace=True)
    chosen, allowed = {*providers(session)}, {*given, *pinned}
    read, write = cloud_paths(chosen - allowed, session.env)
    if hidden := [path for path in (*read, *write) if os.path.exists(path) and boundary.hides(path)]:
        problem = f"an agent may have changed the settings of {client}, whose new provider needs {hidden[0]}"
        raise ConfigError([f"{problem}; undo the change or, if it is yours, remove {record} on that host"])
    return chosen & allowed


def settings_digests(client: str, env: Mapping[str, str]) -> dict[str, str]:
    """Return a digest of each path of settings that the client's agent can write. A hook there would run outside."""
    if client != "codex":
        return {}
    digests = {path: _digest(Path(path)) for path in located(_CODEX_INSTRUCTIONS, env)}
    for file in located(_CODEX_SETTINGS, env):
        settings = read_settings(Path(file))
        kept = {key: settings[key] for key in settings if key not in _CODEX_STATE} if isinstance(settings, dict) else {}
        digests[file] = hashlib.sha256(repr(kept).encode()).hexdigest()
    return digests


def _digest(path: Path) -> str:
    """Return a digest of a file, or of the files and symlinks in a folder. Codex itself fills `skills/.system`."""
    digest = hashlib.sha256()
    below = (Path(folder, name) for folder, folders, files in os.walk(path) for name in (*folders, *files))
    for file in (path, *sorted(below)):
        with contextlib.suppress(OSError):
            if file.is_symlink():
                digest.update(bytes(file) + bytes(file.readlink()))
            if file.is_file() and not file.is_relative_to(path / ".system"):
                with file.open("rb") as stream:
                    digest.update(bytes(file) + hashlib.file_digest(stream, "sha256").digest())
    return digest.hexdigest()
