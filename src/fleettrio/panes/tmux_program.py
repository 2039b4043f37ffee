"""Choose the tmux program: the one on the PATH, or else the one that fleettrio has downloaded."""

import os
import shlex
import shutil
import subprocess
from collections.abc import Mapping

from fleettrio._util.own_copy import DATA

_COMMON_TERMINAL = "xterm-256color"
_UNKNOWN_TERMINAL = 3
"""The exit code of `tput`."""


def downloaded_prefix() -> str:
    """Return the folder of the conda environment into which tmux is downloaded."""
    return os.path.expanduser(f"~/{DATA}/tmux")


def tmux_program(env: Mapping[str, str] = os.environ) -> str:
    """Return the word that runs tmux. Do not keep it, because another command may download tmux at any time."""
    downloaded = f"{downloaded_prefix()}/bin/tmux"
    if os.access(downloaded, os.X_OK) and not shutil.which("tmux", path=env.get("PATH")):
        return downloaded
    return "tmux"


def attach_line(server: str, pane: str) -> str:
    """Return the shell command with which the user opens a pane, from any terminal."""
    program = tmux_program()
    start = program if program == "tmux" else f"env TERM={_COMMON_TERMINAL} {shlex.quote(program)}"
    return f"{start} -L {server} attach -t {pane}"


def with_known_terminal(env: Mapping[str, str]) -> dict[str, str]:
    """Return `env` with a TERM from which tmux can attach.

    Servers often lack the descriptions of newer terminals, and conda-forge's tmux cannot read those that the user has
    added. The `tput` beside tmux uses the same library.
    """
    path = env.get("PATH", os.defpath)
    if tmux := shutil.which(tmux_program(env), path=path):
        path = f"{os.path.dirname(os.path.realpath(tmux))}:{path}"
    if tput := shutil.which("tput", path=path):
        asked = subprocess.run([tput, "longname"], env=env, capture_output=True, check=False)
        if asked.returncode == _UNKNOWN_TERMINAL:
            return {**env, "TERM": _COMMON_TERMINAL}
    return dict(env)
