"""The command lines with which a harness runs fleettrio's hook and MCP server.

Invariants:
1. Paths are absolute and stable across versions, because Codex trusts a hook by a hash of its command line.
2. Uninstalling fleettrio must not break a prompt: if the program is missing, the hook command silently exits 0.
3. A command line never contains a token, because Claude Code shows the model the command of a blocking hook.
"""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

__all__ = (
    "MCP_NAME",
    "TOKEN_VARIABLE",
    "forwarded_variables",
    "hook_argv",
    "hook_command",
    "hook_program",
    "mcp_command",
)

MCP_NAME = "fleet"
"""The MCP server's name in every harness. Claude Code and Codex expose its tools as `mcp__fleet__…`."""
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


def hook_command(harness: str, *, waits: bool = False) -> str:
    """Return the shell command for a hook. With `waits`, return the long-running hook that wakes the agent."""
    program, *rest = hook_argv()
    argv = [program, *rest, *(["wait"] if waits else []), harness]
    script = f"test -x {shlex.quote(program)} && exec {shlex.join(argv)} || exit 0"
    return f"sh -c {shlex.quote(script)}"


def hook_program() -> str:
    """Return the executable that the hook commands test for and run."""
    return hook_argv()[0]


def mcp_command() -> list[str]:
    """Return the program and arguments of the MCP server."""
    return [*_installed("fleettrio", "fleettrio"), "mcp"]


def forwarded_variables() -> list[str]:
    """Return the names of the variables that a harness must forward to the MCP server."""
    is_module = "-m" in mcp_command()
    return [*_FORWARDED, *(["PYTHONPATH"] if is_module else [])]


def hook_argv() -> list[str]:
    """Return the program and leading arguments of the hook."""
    return _installed("fleettrio-hook", "fleettrio.clients.hook")


def _installed(script: str, module: str) -> list[str]:
    """Return the command for an installed script, preferring a path that survives upgrades; else use `python -m`."""
    sibling = Path(sys.executable).with_name(script)
    on_path = shutil.which(script)
    if on_path and sibling.exists() and os.path.realpath(on_path) == os.path.realpath(sibling):
        return [os.path.abspath(on_path)]
    if os.access(sibling, os.X_OK):
        return [str(sibling)]
    return [sys.executable, "-P", "-m", module]
