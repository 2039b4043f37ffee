"""Find out what the other machine has. Nothing is changed there."""

import os
import re
import shlex
from collections.abc import Mapping, Sequence

import msgspec

from fleettrio._util.own_copy import COMMANDS, DATA, LINKS
from fleettrio.config.store_support import OLDEST_SQLITE, filesystem_problem
from fleettrio.git.safety import version_problem
from fleettrio.panes.terminal import OLDEST_TMUX
from fleettrio.ssh.platforms import PYTHON, Platform, has_stable_name, numbers
from fleettrio.ssh.probe_scripts import HOME_VARIABLES, Facts, programs_script, system_script
from fleettrio.ssh.shell import ConnectError, Login

_USUAL_FOLDERS = ("/usr/local/bin", "/opt/homebrew/bin", "/opt/local/bin", "/usr/bin", "/bin")
_MAX_FOLDERS = 200
_PYTHON = re.compile(r"((3\.\d\d)\.\d{1,3}) (\S+) (\.[\w.-]+) (/.+)")
_DISK = re.compile(r" (\S+)(?: +\d+){3} +\S+ +/")
"""The type in a line of `df -P -T`."""
_MAC_DATA = "Library/Application Support"


class Python(msgspec.Struct, frozen=True):
    """An interpreter that can run fleettrio."""

    path: str
    version: str
    """With three parts."""
    suffix: str
    """How the names of its extension modules end."""


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """The other machine, as far as a shell can tell. All text is printable."""

    node: str
    """Its own name."""
    summary: str
    """Its system, Python and tmux, for the user."""
    command: tuple[str, ...] = ()
    """The words that run its fleettrio on the home that its user has. Empty if it has none, or a damaged copy."""
    is_users_own: bool = False
    """Whether the user installed that one, and not `connect`."""
    program: str = "fleettrio"
    """How the user names the program in a shell there."""
    has_state: bool = False
    """Whether fleettrio has run there, so that it may be a host already."""
    is_login_unread: bool = False
    """Whether the start-up files of its login shell hung or exited, so that the user's variables may be missing."""
    home: str = ""
    platform: Platform = Platform("", "")
    python: Python | None = None
    tmux: str = ""
    """The path of a tmux that is new enough."""
    is_tmux_first: bool = False
    """Whether the PATH leads to such a one, both in a login shell and in a command of ssh."""
    git_problem: str = ""
    """Why its git cannot serve a run."""
    copy_version: str = ""
    """The release that `connect` has installed, even if it is damaged."""

    @property
    def data(self) -> str:
        """The folder in which `connect` installs."""
        return f"{self.home}/{DATA}"


def probe(login: Login) -> Machine:
    """Examine the machine. Raise `ConnectError` if its home folder cannot hold a store, or has another's copy."""
    where = login.destination
    system = Facts(login.run(f"examining {where}", system_script()))
    home, platform = os.path.normpath(system["home"]).rstrip("/"), _platform(system)
    if not (system["home"].startswith("/") and ":" not in home and system["node"] and platform.system):
        message = f"{where} did not report its name, its system and a home folder that can be on the PATH"
        raise ConnectError("unsupported-platform", message, f"check `ssh {where} 'uname -a; printenv HOME'`")
    given = system.variables("ssh")
    env = system.variables("login") or given
    data, paths = f"{home}/{DATA}", (_folders(env), _folders(given))
    folders = [*paths[0], *paths[1], *_installers_folders(home, env), *_USUAL_FOLDERS]
    state = _state_folder(home, env, platform)
    script = programs_script(
        dict.fromkeys(folders),
        system=platform.system,
        processor=platform.processor,
        data=data,
        state=state,
    )
    found = Facts(login.run(f"examining {where}", script))
    _check_disk(where, found, state)
    python, tmuxes = _python(found, platform), _tmuxes(found)
    usable = [folder for folder, version in tmuxes.items() if _is_new_tmux(version)]
    tmux = next((folder for folder in usable if not folder.startswith(f"{data}/current/")), "")
    is_tmux_first = all(next((each for each in path if each in tmuxes), "") in usable for path in paths)
    own = next(iter(found.all("own")), "")
    is_intact = bool(found["intact"]) and (is_tmux_first or f"{data}/current/{COMMANDS}" in usable)
    if not own:
        _check_origin(where, found, system["node"], platform, is_intact=is_intact)
    folder = own or (f"{data}/current/bin" if is_intact else "")
    return Machine(
        node=system["node"],
        summary=f"{platform.system} {platform.processor}, {_summary(found, python, tmuxes.get(tmux, ''))}",
        command=(*_with_variables(env, given, pins=True), f"{folder}/fleettrio") if folder else (),
        is_users_own=bool(own),
        program=_program([own] if own else [*found.all("ours"), folder], found, home, env, given),
        has_state=bool(found["state"]),
        is_login_unread=bool(system["unread"]),
        home=home,
        platform=platform,
        python=python,
        tmux=tmux and f"{tmux}/tmux",
        is_tmux_first=is_tmux_first,
        git_problem=version_problem(found["git"]),
        copy_version=next(iter(found.all("origin")), ""),
    )


def _check_disk(where: str, found: Facts, state: str) -> None:
    """Raise `ConnectError` if the folder `state` cannot hold a store."""
    disk = _DISK.search(found["disk"])
    if disk and (problem := filesystem_problem(state, disk[1], exists=bool(found["state"]))):
        hint = f"export FLEETTRIO_HOME in your login shell on {where}, with a directory on a local disk"
        raise ConnectError("unsupported-platform", f"on {where}, {problem}", hint)


def _check_origin(where: str, found: Facts, node: str, platform: Platform, *, is_intact: bool) -> None:
    """Raise `ConnectError` if the copy that `connect` has installed there belongs to another machine."""
    _, made_for, made_on, *_ = [*found.all("origin"), "", "", ""]
    is_elsewhere = made_on != node and has_stable_name(platform.system)
    if made_for and (made_for != platform.kind or (is_elsewhere and not is_intact)):
        message = f"the fleettrio in ~/{DATA} on {where} was made for {made_on} ({made_for}) and does not run there"
        hint = (
            f"if the two share a home folder, install fleettrio on {where} yourself, with its own FLEETTRIO_HOME; "
            f"if not, delete ~/{DATA}/current there"
        )
        raise ConnectError("shared-home", message, hint)


def _platform(facts: Facts) -> Platform:
    processor = facts["processor"] + (" (32-bit)" if facts["bits"] == "32" else "")
    libc = next((name for name in ("glibc", "musl", "macOS") if numbers(facts[name])), "")
    return Platform(facts["system"], processor, libc, numbers(facts[libc]))


def _folders(env: Mapping[str, str]) -> list[str]:
    return [os.path.normpath(each) for each in env.get("PATH", "").split(":") if each.startswith("/")][:_MAX_FOLDERS]


def _installers_folders(home: str, env: Mapping[str, str]) -> list[str]:
    """Return where the README, uv and pipx put the program."""
    shared = env.get("XDG_DATA_HOME") or f"{home}/.local/share"
    uv = env.get("UV_TOOL_DIR") or f"{shared}/uv/tools"
    pipx = (env.get("PIPX_HOME"), f"{home}/.local/pipx", f"{shared}/pipx", f"{home}/{_MAC_DATA}/pipx")
    tools = (uv, *(f"{each}/venvs" for each in pipx if each))
    return [f"{home}/.fleettrio/bin", f"{home}/{LINKS}", *(f"{each}/fleettrio/bin" for each in tools)]


def _state_folder(home: str, env: Mapping[str, str], platform: Platform) -> str:
    """Return what `home_folders` would there."""
    if root := env.get("FLEETTRIO_HOME"):
        return f"{home}{root[1:]}/state" if root.startswith("~/") else f"{root}/state"
    if (base := env.get("XDG_STATE_HOME", "")).startswith("/"):
        return f"{base}/fleettrio"
    return f"{home}/{_MAC_DATA if platform.system == 'Darwin' else '.local/state'}/fleettrio"


def _python(facts: Facts, platform: Platform) -> Python | None:
    found = _PYTHON.fullmatch(facts["python"])
    if found and found[2] == PYTHON and found[3] == platform.processor:
        return Python(found[5], found[1], found[4])
    return None


def _tmuxes(facts: Facts) -> dict[str, str]:
    """Return the output of `tmux -V` by folder, in the order of preference."""
    return {folder: version for version, _, folder in (each.partition(":") for each in facts.all("tmux"))}


def _is_new_tmux(version: str) -> bool:
    return version == "tmux master" or numbers(version) >= OLDEST_TMUX


def _summary(facts: Facts, python: Python | None, tmux: str) -> str:
    seen = max(facts.all("seen"), key=numbers, default="")
    if python:
        interpreter = f"Python {python.version.rpartition('.')[0]}"
    elif seen == PYTHON and (sqlite := facts["old_sqlite"]):
        interpreter = "Python {} (its SQLite {} is older than {}.{})".format(seen, sqlite, *OLDEST_SQLITE)
    else:
        interpreter = f"Python {seen}{' (not usable)' if seen == PYTHON else ''}" if seen else "no Python"
    return f"{interpreter}, {tmux or next(filter(None, _tmuxes(facts).values()), 'no tmux')}"


def _with_variables(wanted: Mapping[str, str], given: Mapping[str, str], *, pins: bool) -> tuple[str, ...]:
    """Return the words that select the login shell's home. With `pins`, they repeat what ssh gives anyway."""
    pairs = ((name, wanted.get(name, ""), given.get(name, "")) for name in HOME_VARIABLES)
    words = [f"{name}={value}" for name, value, other in pairs if value != other or (pins and value)]
    return ("env", *words) if words else ()


def _program(folders: Sequence[str], facts: Facts, home: str, env: Mapping[str, str], given: Mapping[str, str]) -> str:
    """Return the shortest way to name the program in one of `folders`, quoted for a shell."""
    installed = {*facts.all("own"), *facts.all("ours")}
    if next((each for each in _folders(given) if each in installed), None) in folders or not folders[0]:
        path = "fleettrio"
    else:
        whole = f"{folders[0]}/fleettrio"
        path = ("~/" if whole.startswith(f"{home}/") else "") + shlex.quote(whole.removeprefix(f"{home}/"))
    return " ".join((*map(shlex.quote, _with_variables(env, given, pins=False)), path))
