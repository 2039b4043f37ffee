"""Find the closed files that a client's own settings lead to: the targets of symlinks, programs and instructions.

A folder or a data file that a command merely names stays closed, since the agent could read whatever is opened.
"""

import contextlib
import itertools
import os
import re
import shutil
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from fleettrio._util.files import read_regular
from fleettrio.boundary.places import is_below, link_below, located, real
from fleettrio.boundary.rules import Boundary
from fleettrio.boundary.survey import entries

SHARED_INSTRUCTIONS = "$HOME/.agents/skills $HOME/.agents/plugins $HOME/AGENTS.md $HOME/CLAUDE.md"
_CERTIFICATES = "$NODE_EXTRA_CA_CERTS $CODEX_CA_CERTIFICATE $SSL_CERT_FILE $SSL_CERT_DIR"
_SCRIPTS = (".sh", ".bash", ".zsh", ".py", ".js", ".mjs", ".cjs", ".ts", ".mts", ".rb", ".pl", ".php", ".jar")
_MANIFESTS = ("package.json", "pyproject.toml", "pyvenv.cfg")
_PACKAGE_PARTS = (
    *(*_MANIFESTS, "uv.lock", "tsconfig.json", "README.md", ".python-version"),
    *(".venv", "venv", "node_modules", "bin", "build", "dist", "lib", "src"),
)
_PACKAGE_DEPTH = 3
_LINK_DEPTH = 3
_MAX_WRAPPER_BYTES = 2**16
_PATH = re.compile(r"""(?<![\w/.])(?:~|\$\w+|\$\{\w+\})?/[^\s"'`;&|<>(){},]+""")


def openable(paths: Iterable[str], boundary: Boundary) -> list[str]:
    """Resolve the closed ones. Omit any that an agent may have redirected, or that holds a whole closed place."""
    unchanged = (path for path in dict.fromkeys(paths) if not link_below(path, boundary.write))
    closed = filter(boundary.hides, real(unchanged))
    return [path for path in closed if not any(is_below(hidden, [path]) for hidden in boundary.hide)]


def with_link_targets(paths: Iterable[str]) -> Iterator[str]:
    """Yield these paths, and the symlinks near the top of those that are folders."""
    for path in paths:
        yield path
        yield from _links_in(path, _LINK_DEPTH)


def _links_in(folder: str, depth: int) -> Iterator[str]:
    for entry in entries(folder):
        if entry.is_symlink():
            yield entry.path
        if depth > 1 and entry.name not in ("node_modules", ".git"):
            yield from _links_in(entry.path, depth - 1)


def named_paths(settings: object, env: Mapping[str, str]) -> Iterator[str]:
    """Yield what may be an absolute path in the strings of these settings, which may be shell commands."""
    match settings:
        case dict():
            yield from named_paths([*settings.values()], env)
        case list():
            for each in settings:
                yield from named_paths(each, env)
        case str():
            text = settings.replace("file://", " ").replace("{env:", "${").strip()
            quoted = re.findall(r"""["']([~$/][^"']* [^"']*)["']""", text)
            unquoted = re.sub("[\"']", "", text)
            for word in (text, *quoted, *_PATH.findall(unquoted)):
                yield from _expanded(word, env)


def _expanded(word: str, env: Mapping[str, str]) -> list[str]:
    if word.startswith("/"):
        return [word]
    match = re.fullmatch(r"(?:~|\$\{?(\w+)\}?)(/.*)", word)
    return [folder + match[2] for folder in located(f"${match[1] or 'HOME'}", env)] if match else []


def named_files(settings: object, env: Mapping[str, str]) -> list[str]:
    return [*filter(os.path.isfile, named_paths(settings, env))]


def named_programs(settings: object, env: Mapping[str, str], boundary: Boundary) -> Iterator[str]:
    """Yield the programs and scripts that these settings name, with the code that each is likely to load."""
    for file in named_files(settings, env):
        if file.endswith(_SCRIPTS) or os.access(file, os.X_OK):
            yield from _with_code(file, boundary)


def plugin_folders(settings: object, env: Mapping[str, str], boundary: Boundary) -> Iterator[str]:
    """Yield the code in the folders that these settings name as plugins, which need no manifest."""
    for folder in named_paths(settings, env):
        has_entry = any(entry.name.startswith(("index.", "server.", "tui.")) for entry in entries(folder))
        if has_entry or _is_package(Path(folder), boundary):
            yield from _package_code(Path(folder))


def server_programs(servers: object, env: Mapping[str, str], boundary: Boundary) -> Iterator[str]:
    """Yield the code of a table of MCP servers. One may be given by its folder, as in `uv --directory`."""
    for server in servers.values() if isinstance(servers, dict) else ():
        if not isinstance(server, dict):
            continue
        parts = (server.get("command"), server.get("args"))
        words = [word for part in parts for word in (part if isinstance(part, list) else [part])]
        yield from named_programs(words, env, boundary)

        folders = [word for option, word in itertools.pairwise(words) if option in ("--directory", "--project")]
        for folder in named_paths([*folders, server.get("cwd")], env):
            if _is_package(Path(folder), boundary):
                yield from _package_code(Path(folder))


def client_program(client: str, env: Mapping[str, str], boundary: Boundary) -> Iterator[str]:
    """Yield its installation, also behind a wrapper script, and the certificates that it trusts."""
    yield from located(_CERTIFICATES, env)
    if not (program := shutil.which(client, path=env.get("PATH"))):
        return
    yield from _with_code(program, boundary)
    if not boundary.may_write(program):
        with contextlib.suppress(OSError):
            script = read_regular(Path(program).resolve(), _MAX_WRAPPER_BYTES)
            yield from named_programs(os.fsdecode(script).splitlines(), env, boundary)


def _with_code(program: str, boundary: Boundary) -> Iterator[str]:
    if link_below(program, boundary.write):
        return
    yield program
    home = Path(boundary.home)
    # Both count: the Python of a virtual environment is a symlink, and so is a script among dotfiles.
    for file in dict.fromkeys((Path(program), Path(program).resolve())):
        if "node_modules" in file.parts:
            yield str(Path(*file.parts[: file.parts.index("node_modules") + 1]))
            continue
        folders = [folder for folder in file.parents[:_PACKAGE_DEPTH] if not home.is_relative_to(folder.resolve())]
        if package := next((folder for folder in folders if _is_package(folder, boundary)), None):
            yield from _package_code(package)
        if folders and file.name.endswith(_SCRIPTS):
            yield from (entry.path for entry in _entries(file.parent) if entry.name.endswith(_SCRIPTS))


def _is_package(folder: Path, boundary: Boundary) -> bool:
    """A client's own folder is none, although extensions put a manifest there."""
    has_manifest = any(os.path.isfile(folder / name) for name in _MANIFESTS)
    return has_manifest and os.path.realpath(folder) not in boundary.hide


def _package_code(folder: Path) -> Iterator[str]:
    """Yield only its code, since it may keep keys beside that, or be a repository of dotfiles."""
    for entry in _entries(folder):
        is_python_package = os.path.isfile(f"{entry.path}/__init__.py")
        if entry.name in _PACKAGE_PARTS or entry.name.endswith(_SCRIPTS) or is_python_package:
            yield entry.path


def _entries(folder: Path) -> list[os.DirEntry[str]]:
    return [entry for entry in entries(str(folder)) if not entry.is_symlink()]
