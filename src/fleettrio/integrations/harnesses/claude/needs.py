"""Claude Code in the boundary of a run. It works in its user's folder, and guards that from its own tools.

Its commands, hooks and MCP servers have a narrower boundary, in which only the `shared` part of that folder is open.
Its file tools have the client's rights, so rules deny them the rest.
"""

import contextlib
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from fleettrio.boundary.credentials import CLAUDE_LOGIN, cloud_paths
from fleettrio.boundary.places import create, is_below, located, real
from fleettrio.boundary.rules import Boundary
from fleettrio.integrations.edits.conflicts import lookup
from fleettrio.integrations.harnesses import user_files
from fleettrio.integrations.harnesses.claude.settings import GLOBAL_CONFIG, HELPERS, SETTINGS, providers, variable
from fleettrio.integrations.harnesses.needs import Needs
from fleettrio.integrations.harnesses.requirements import read_settings
from fleettrio.integrations.harnesses.unattended import Unattended

_SHARED = (
    *("CLAUDE.md", "agents", "bin", "commands", "hooks", "local", "output-styles", "plugins", "rules", "scripts"),
    *("skills", "workflows"),
)
_SNAPSHOTS = "shell-snapshots"
_PROJECTS = "projects"
_HISTORY = (
    *("history.jsonl", "debug", "file-history", "paste-cache", "plans", "session-env", "sessions", "tasks", "todos"),
    *(f"{_PROJECTS}/*/*.jsonl*", f"{_PROJECTS}/*/memory", f"{_PROJECTS}/*/*/subagents"),
)
"""These are denied even if its user's own sessions create them later."""
_OWN_SETTINGS = ("settings.json", "keybindings.json")
_PROFILES = "$ANTHROPIC_CONFIG_DIR $XDG_CONFIG_HOME/anthropic"
_KEYS = "$CLAUDE_CODE_CLIENT_CERT $CLAUDE_CODE_CLIENT_KEY $NODE_EXTRA_CA_CERTS $SSL_CERT_FILE $SSL_CERT_DIR"
_IMPORT_DEPTH = 5


def shared(session: Unattended, boundary: Boundary) -> list[str]:
    """Return the closed paths that its tools may read: instructions, programs and this checkout's conversations."""
    folder = _folder(session.env)
    own = [f"{folder / _SNAPSHOTS}/", f"{folder / _PROJECTS / _project_name(session)}/"]
    folder.mkdir(0o700, parents=True, exist_ok=True)
    create(own)
    return user_files.openable((*own, *_named_by_user(session, boundary)), boundary)


def denied(session: Unattended, boundary: Boundary, readable: list[str], fixed: Mapping[str, str]) -> list[str]:
    """Return the rules that keep its file tools from all that only the client may use. `readable` is from `shared`."""
    folder = _folder(session.env)
    provider_read, provider_write = cloud_paths(providers(session), session.env)
    credentials = (*provider_read, *provider_write, *_keys(session, boundary, fixed), *located(_PROFILES, session.env))
    private = [
        *located(CLAUDE_LOGIN, session.env),
        *(path for path in credentials if boundary.hides(path) and path not in readable),
        *_unshared(str(folder), [*readable, *real(map(os.path.expanduser, session.permit.read))]),
        str(session.shell_script),
        str(session.settings_file),
    ]
    patterns = [*map(_pattern, (*private, *map(os.path.realpath, private)))]
    folders = [_pattern(each) for each in (str(folder), os.path.realpath(folder))]
    patterns += [f"{each}/{name}" for each in folders for name in _HISTORY]

    outside = [pattern for pattern in patterns if not is_below(pattern, folders)]
    edits = (*outside, *(f"{each}/**" for each in folders))
    return [*dict.fromkeys((*(f"Read(/{each})" for each in patterns), *(f"Edit(/{each})" for each in edits)))]


def _prepare(session: Unattended, boundary: Boundary) -> Boundary:
    folder = _folder(session.env)
    fixed = lookup(read_settings(session.settings_file), "env") or {}
    read = [
        *shared(session, boundary),
        *user_files.openable((str(folder / name) for name in _OWN_SETTINGS), boundary),
        *_keys(session, boundary, fixed),
        str(session.shell_script),
        str(session.settings_file),
    ]
    # It saves a refreshed login by a rename, so no part of its folder can be closed to it.
    write = [str(folder), *located(_PROFILES, session.env)]
    # It would write this file without its lock, which is outside. Only its terminal has to.
    (write if session.has_terminal else read).extend(located("$HOME/.claude.json", session.env))
    return boundary.opening(write=write, read=read)


def _folder(env: Mapping[str, str]) -> Path:
    return Path(located("$CLAUDE_CONFIG_DIR", env)[0])


def _project_name(session: Unattended) -> str:
    """Return the name of the folder for its conversations."""
    return re.sub(r"[^a-zA-Z0-9]", "-", os.path.realpath(session.cwd))


def _named_by_user(session: Unattended, boundary: Boundary) -> Iterator[str]:
    env, own = session.env, session.without_project()
    folder = _folder(env)
    yield from user_files.client_program("claude", env, boundary)
    yield from user_files.with_link_targets(str(folder / name) for name in _SHARED)
    yield from user_files.with_link_targets(located(user_files.SHARED_INSTRUCTIONS, env))
    yield from _imports(folder / "CLAUDE.md", env, boundary, _IMPORT_DEPTH)

    keys = ("hooks", "statusLine", "fileSuggestion", *HELPERS)
    commands = [*(own.values(key, SETTINGS) for key in keys), variable(session, "CLAUDE_CODE_SHELL_PREFIX")]
    yield from user_files.named_programs(commands, env, boundary)
    yield from user_files.server_programs(own.setting("mcpServers", (GLOBAL_CONFIG,)), env, boundary)

    marketplaces = read_settings(folder / "plugins/known_marketplaces.json")
    for marketplace in marketplaces.values() if isinstance(marketplaces, dict) else ():
        yield from user_files.named_paths(lookup(marketplace, "installLocation"), env)


def _imports(file: Path, env: Mapping[str, str], boundary: Boundary, depth: int) -> Iterator[str]:
    """Yield the files that instructions include with `@`."""
    text = ""
    if depth and not boundary.may_write(file):
        with contextlib.suppress(OSError):
            text = file.read_text(errors="replace")
    for name in re.findall(r"(?<!\S)@(\S+)", re.sub(r"(?s)```.*?```|`[^`\n]*`", "", text)):
        places = [name, str(file.parent / name), str(file.resolve().parent / name)]
        for imported in dict.fromkeys(user_files.named_files(places, env)):
            yield imported
            yield from _imports(Path(imported), env, boundary, depth - 1)


def _keys(session: Unattended, boundary: Boundary, fixed: Mapping[str, str]) -> list[str]:
    """Return the files that its user's variables and helpers name, as in `cat ~/.keys/anthropic`."""
    own = session.without_project()
    named = user_files.named_files([own.setting(key, SETTINGS) for key in HELPERS], session.env)
    in_settings = {name: variable(session, name) for name in own.merged("env", SETTINGS)}
    read, _ = cloud_paths(providers(session), {**session.env, **in_settings})
    return user_files.openable((*named, *filter(os.path.isfile, read), *located(_KEYS, fixed)), boundary)


def _unshared(folder: str, readable: list[str]) -> Iterator[str]:
    """Yield the largest trees in a folder that hold nothing readable."""
    with contextlib.suppress(OSError), os.scandir(folder) as entries:
        for entry in entries:
            resolved = real([entry.path])
            if not resolved or is_below(resolved[0], readable):
                continue
            if any(is_below(path, resolved) for path in readable):
                yield from _unshared(entry.path, readable)
            else:
                yield entry.path


def _pattern(path: str) -> str:
    """Replace the characters that have a meaning in a rule."""
    return re.sub(r"[][()*\\]", "?", path)


NEEDS = Needs(prepare=_prepare, providers=providers, own_folder=None)
