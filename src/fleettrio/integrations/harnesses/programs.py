"""The command lines with which a harness runs fleettrio's hook and MCP server.

Invariants:
1. The lines that `setup` writes are the same on every machine, and those of every release keep working. People share
   settings files between machines, and Codex trusts a hook by a hash of its command line.
2. A broken installation must not break a prompt: if the hook or its Python is missing, the command silently exits 0.
3. A command line never contains a token, because Claude Code shows the model the command of a blocking hook.
4. The hook starts as `python -I -S`, which skips `site` and the installer's wrapper script. That names files which an
   upgrade may move, so the shell checks them at every event, and otherwise runs the installed program.
"""

import enum
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

MCP_NAME = "fleet"
"""The MCP server's name in every harness. Claude Code and Codex expose its tools as `mcp__fleet__…`."""
RUN_TOOLS = ("fleet_reply", "fleet_read")
"""The tools that are listed for a run's built-in profile, which has only its task to read and to answer."""
DOWNLOAD_PREFIX = "fleettrio-files-"
"""The start of the name of each folder that the MCP server saves attachments to."""
TOKEN_VARIABLE = "FLEETTRIO_TOKEN"  # noqa: S105  the variable's name
_FORWARDED = (
    TOKEN_VARIABLE,
    "FLEETTRIO_HOME",
    "XDG_CONFIG_HOME",
    "XDG_STATE_HOME",
    "TMUX",
    "TMUX_PANE",
    "HERDR_PANE_ID",
)
"""The variables that the MCP server reads. Codex passes its servers only the variables listed for them."""
_LAUNCHERS = ".local/state/fleettrio/launchers"
"""Relative to HOME, whatever the platform and the other variables, because it is part of the portable lines."""
_HOOK = "fleettrio-hook"
_MODULES = {"fleettrio": "fleettrio", _HOOK: "fleettrio.clients.hook"}
_HOOK_SCRIPT = Path(__file__).parents[1] / "hook_script.py"
_START_LIMIT_S = 30.0
_DECIDE_S = 86_400


class Style(enum.Enum):
    """How a command line finds fleettrio's programs."""

    DIRECT = enum.auto()
    """By this installation's absolute paths, for a single session."""
    PORTABLE = enum.auto()
    """Through this machine's launchers, then PATH, then the README's virtual environment."""
    RELEASED = enum.auto()
    """As release 0.1.0 wrote it into settings files. Used only to recognise those lines."""
    REPORTING = enum.auto()
    """`PORTABLE` as release 0.2 wrote it, with no hook that waits for a decision. Also used only to recognise it."""

    @property
    def is_portable(self) -> bool:
        return self in (Style.PORTABLE, Style.REPORTING)

    @property
    def decides(self) -> bool:
        """Whether the hook for a permission request may wait for an operator's decision."""
        return self in (Style.DIRECT, Style.PORTABLE)


def hook_command(harness: str, style: Style = Style.DIRECT, *, waits: bool = False, decides: bool = False) -> str:
    """Return the shell command for a hook. With `waits`, return the long-running hook that wakes the agent."""
    prefix, hook = "", _HOOK if style.is_portable else shlex.join(_installed(_HOOK, _MODULES[_HOOK]))
    if style is Style.DIRECT and (isolated := _isolated_hook()):
        # Shorter than a launcher's checks, because the line is repeated for every event and the model may see it.
        prefix, hook = f'set -- {isolated}; test -x "$1" && test -r "$4" || set -- {hook}; ', '"$@"'
    call = f"{hook} wait {harness}" if waits else f"{hook} {harness}"
    if style is Style.RELEASED:
        script = f"test -x {shlex.quote(hook_program())} && exec {call} || exit 0"
    elif waits:
        # This hook needs the harness's own standard error and a failed `exec` is fatal, so a trial run comes first.
        script = f"{hook} 2>/dev/null && exec {call} || exit 0"
    elif decides:  # by a variable, because an older hook program would reject an argument
        script = f"FLEETTRIO_HOOK_DECIDES=1 {call} 2>/dev/null || exit 0"
    else:
        script = f"{call} 2>/dev/null || exit 0"
    return f"sh -c {shlex.quote(_with_search(harness, script) if style.is_portable else prefix + script)}"


def permission_handler(harness: str, style: Style) -> dict[str, object]:
    """Return the handler for permission requests. The daemon tells the hook whether to wait, and for how long."""
    return {"type": "command", "command": hook_command(harness, style, decides=True), "timeout": _DECIDE_S}


def hook_program() -> str:
    """Return the executable of this installation's hook."""
    return _installed(_HOOK, _MODULES[_HOOK])[0]


def hook_argv(harness: str = "", style: Style = Style.DIRECT) -> list[str]:
    """Return the program and leading arguments of the hook."""
    return ["sh", "-c", _launcher(_HOOK), _HOOK] if style is Style.DIRECT else _argv(_HOOK, harness, style)


def mcp_command(harness: str = "", style: Style = Style.DIRECT) -> list[str]:
    """Return the program and arguments of the MCP server."""
    return [*_argv("fleettrio", harness, style), "mcp"]


def forwarded_variables(style: Style = Style.DIRECT) -> list[str]:
    """Return the names of the variables that a harness must forward to the MCP server."""
    may_be_module = style.is_portable or "-m" in mcp_command()
    return [*_FORWARDED, *(["PYTHONPATH"] if may_be_module else [])]


def launchers(harness: str, home: Path) -> dict[Path, bytes]:
    """Return the scripts that lead the portable lines to this installation. Each harness has its own, for undo."""
    return {
        home / _LAUNCHERS / harness / script: os.fsencode(
            f"#!/bin/sh\n# Written by `fleettrio setup`. Do not copy it to other machines.\n{_launcher(script)}\n"
        )
        for script in _MODULES
    }


def finds_programs(harness: str, env: Mapping[str, str]) -> bool:
    """Return whether the portable lines lead to a hook and an MCP server that start."""
    commands = hook_argv(harness, Style.PORTABLE), mcp_command(harness, Style.PORTABLE)
    return all(can_run(argv, env) for argv in commands)


def can_run(argv: Sequence[str], env: Mapping[str, str]) -> bool:
    """Return whether the hook or the MCP server starts. An executable script may have lost its Python."""
    try:
        subprocess.run([*argv, "--help"], input=b"", capture_output=True, env=env, timeout=_START_LIMIT_S, check=True)
    except OSError, subprocess.SubprocessError:
        return False
    return True


def _argv(script: str, harness: str, style: Style) -> list[str]:
    if style.is_portable:
        return ["sh", "-c", _with_search(harness, f'exec {script} "$@"'), script]
    return _installed(script, _MODULES[script])


def _launcher(script: str) -> str:
    """Return the shell code that runs a script of this installation with the shell's arguments."""
    installed = _installed(script, _MODULES[script])
    plain = f'exec {shlex.join(installed)} "$@"'
    if script != _HOOK or not (isolated := _isolated_hook()):
        return plain
    # An upgrade can point a symlink at another Python or installation, and leave the old package behind.
    programs = dict.fromkeys((sys.executable, installed[0]))
    checks = [shlex.join(["test", path, "-ef", os.path.realpath(path)]) for path in programs]
    return " && ".join([*checks, f"test -r {shlex.quote(str(_HOOK_SCRIPT))}", f'exec {isolated} "$@"\n{plain}'])


def _isolated_hook() -> str:
    """Return the shell words that start the hook without `site`. They are empty if Python may need PYTHONHOME."""
    return "" if os.environ.get("PYTHONHOME") else shlex.join([sys.executable, "-I", "-S", str(_HOOK_SCRIPT)])


def _with_search(harness: str, script: str) -> str:
    """Set the search path for `script`. Avoid braces: Claude Code and opencode expand those themselves."""
    return f"PATH=$HOME/{_LAUNCHERS}/{harness}:$PATH:$HOME/.fleettrio/bin; {script}"


def _installed(script: str, module: str) -> list[str]:
    """Return the command for an installed script, preferring a path that survives upgrades; else use `python -m`."""
    sibling = Path(sys.executable).with_name(script)
    on_path = shutil.which(script)
    if on_path and sibling.exists() and os.path.realpath(on_path) == os.path.realpath(sibling):
        return [os.path.abspath(on_path)]
    if os.access(sibling, os.X_OK):
        return [str(sibling)]
    return [sys.executable, "-P", "-m", module]
