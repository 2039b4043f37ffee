"""Codex in the boundary of a run. Its commands have its own rights, so it gets a copy of its user's folder."""

import base64
import contextlib
import json
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

lazy import tomlkit

from fleettrio._util.files import read_regular
from fleettrio.boundary.places import located
from fleettrio.boundary.rules import Boundary
from fleettrio.integrations.edits.conflicts import lookup
from fleettrio.integrations.edits.json_edit import EditError
from fleettrio.integrations.edits.toml_edit import read_toml
from fleettrio.integrations.harnesses import user_files
from fleettrio.integrations.harnesses.codex.launch import providers
from fleettrio.integrations.harnesses.folder_copy import FolderCopy
from fleettrio.integrations.harnesses.login_file import LoginFile
from fleettrio.integrations.harnesses.logins import Login
from fleettrio.integrations.harnesses.needs import Needs, OwnFolder
from fleettrio.integrations.harnesses.requirements import read_settings
from fleettrio.integrations.harnesses.unattended import Unattended

_CONFIG = "config.toml"
_SETTINGS = (
    *("AGENTS.md", "AGENTS.override.md", ".env", "hooks.json", "managed_config.toml", "version.json"),
    *("agents", "hooks", "plugins", "prompts", "rules", "skills", "themes"),
)
"""The other files and folders that steer a session."""
_PROFILES = "*.config.toml"
_OWN_PLACES = ("sqlite_home", "log_dir")
"""Without these settings, it keeps its databases and logs in the copy."""
_ANSWERS = (("notice",), ("projects",), ("tui",), ("hooks", "state"))
"""The tables in which it saves the answers to its first-run questions, which the operator gives only at the trial."""
_FILE_SETTINGS = ("model_instructions_file", "experimental_compact_prompt_file", "model_catalog_json", "config_file")
_MAX_CONFIG_BYTES = 2**24


def _prepare(session: Unattended, boundary: Boundary) -> Boundary:
    copy = FolderCopy(_OWN_FOLDER, session.env)
    config = _read_config(copy.source / _CONFIG)
    with copy.locked():
        profiles = {file.name for folder in (copy.source, copy.folder) for file in folder.glob(_PROFILES)}
        for name in (*_SETTINGS, *profiles):
            copy.mirror(copy.source / name, copy.folder / name)
        if config is None:  # Codex reports what is wrong with it
            copy.mirror(copy.source / _CONFIG, copy.folder / _CONFIG)
        else:
            copy.write(copy.folder / _CONFIG, tomlkit.dumps(_config_for(copy, config)).encode())

    readable = user_files.openable(_named_by_user(copy.source, config or {}, session.env, boundary), boundary)
    wider = boundary.opening(write=[str(copy.folder)], read=readable)
    return wider.setting(CODEX_HOME=str(copy.folder), CODEX_SQLITE_HOME="")


def _read_config(file: Path) -> dict[str, Any] | None:
    """Return None if it is invalid."""
    try:
        return read_toml(file.read_text("utf-8-sig"))
    except FileNotFoundError:
        return {}
    except ValueError, EditError:
        return None


def _config_for(copy: FolderCopy, own: dict[str, Any]) -> dict[str, Any]:
    config: dict[str, Any] = _relocated({key: own[key] for key in own if key not in _OWN_PLACES}, copy)
    earlier = {}
    with contextlib.suppress(OSError, ValueError, EditError):
        earlier = read_toml(read_regular(copy.folder / _CONFIG, _MAX_CONFIG_BYTES).decode())

    for keys in _ANSWERS:
        if isinstance(answers := lookup(earlier, *keys), dict):
            _add_missing(config, keys, answers)
    return config


def _add_missing(table: object, keys: tuple[str, ...], answers: dict[str, Any]) -> None:
    if not isinstance(table, dict):
        return
    if keys:
        _add_missing(table.setdefault(keys[0], {}), keys[1:], answers)
    else:
        table.update(answers | table)


def _relocated(value: Any, copy: FolderCopy, key: str = "") -> Any:
    """Adapt the paths in settings. Codex records by its path that a hook is trusted, or that a skill is turned off."""
    if isinstance(value, dict):
        return {_in_copy(name, copy): _relocated(each, copy, name) for name, each in value.items()}
    if isinstance(value, list):
        return [_relocated(each, copy) for each in value]
    if not isinstance(value, str):
        return value
    if key in _FILE_SETTINGS and not value.startswith("~"):
        return _in_copy(os.path.join(copy.source, value), copy)
    return _in_copy(value, copy) if key == "path" else value


def _in_copy(text: str, copy: FolderCopy) -> str:
    for name in (_CONFIG, *_SETTINGS):
        for own in (str(copy.source / name), os.path.realpath(copy.source / name)):
            if text == own or text.startswith((f"{own}/", f"{own}:")):
                return f"{copy.folder / name}{text.removeprefix(own)}"
    return text


def _named_by_user(folder: Path, config: dict[str, Any], env: Mapping[str, str], boundary: Boundary) -> Iterator[str]:
    yield from user_files.client_program("codex", env, boundary)
    yield str(folder / "packages")  # its own installer's
    skills = str(folder / "skills")  # a skill may name its scripts by their usual place
    yield from user_files.with_link_targets((skills, *located(user_files.SHARED_INSTRUCTIONS, env)))

    commands = [config.get(key) for key in ("hooks", "notify", "model_providers")]
    yield from user_files.named_programs([*commands, read_settings(folder / "hooks.json")], env, boundary)
    yield from user_files.named_files(config.get("model_providers"), env)  # a command may read a key from one
    yield from user_files.server_programs(config.get("mcp_servers"), env, boundary)

    roles = config.get("agents")
    for table in (config, *(roles.values() if isinstance(roles, dict) else ())):
        for key in _FILE_SETTINGS:
            if isinstance(file := lookup(table, key), str):
                yield from user_files.named_files([file, str(folder / file)], env)


def _account(login: object) -> tuple[object, ...]:
    """The members of a workspace share its id, so the token's subject counts too."""
    claims = None
    with contextlib.suppress(ValueError, IndexError, RecursionError):
        payload = str(lookup(login, "tokens", "id_token")).split(".")[1]
        claims = json.loads(base64.urlsafe_b64decode(f"{payload}=="))
    return lookup(login, "tokens", "account_id"), isinstance(claims, dict) or None, lookup(claims, "sub")


_OWN_FOLDER = OwnFolder(
    locate=lambda env: Path(located("$CODEX_HOME", env)[0]),
    copy_name="home",
    settings=lambda env: [*map(Path, located(f"$CODEX_HOME/{_CONFIG} $CODEX_HOME/.env", env))],
    logins=(
        Login(
            store=lambda copy: LoginFile(copy, name="auth.json", is_table=False),
            access_key="tokens.access_token",
            refresh_key="tokens.refresh_token",
            time_key="last_refresh",
            further_keys=("tokens.id_token", "tokens.account_id"),
            account=_account,
        ),
        Login(
            store=lambda copy: LoginFile(copy, name=".credentials.json", is_table=True),  # of MCP servers
            access_key="access_token",
            refresh_key="refresh_token",
            time_key="expires_at",
            account=lambda login: (lookup(login, "server_url"), lookup(login, "client_id")),
        ),
    ),
)
NEEDS = Needs(prepare=_prepare, providers=providers, own_folder=_OWN_FOLDER)
