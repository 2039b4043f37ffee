"""Identify the tmux pane that this command runs in. Unlike `cli.common.panes`, this does not import Trio."""

import os
import subprocess
from collections.abc import Mapping

from fleettrio._util.processes import status_of

_TMUX_TIMEOUT_S = 5.0


def current_pane(env: Mapping[str, str]) -> str:
    """Return the address of the current pane, `%3` or `/path/to/socket:%3`, or an empty string outside tmux.

    A terminal opened from inside tmux, such as an editor's, inherits tmux's variables without being a pane. The pane's
    tty must therefore match this process's.
    """
    socket, pane = env.get("TMUX", "").rsplit(",", 2)[0], env.get("TMUX_PANE", "")
    process = status_of(os.getpid())
    if not socket or not pane or process is None or not process.tty:
        return ""
    from fleettrio.panes.tmux_program import tmux_program  # not at start-up

    command = [tmux_program(), "-u", "-S", socket, "display-message", "-p", "-t", pane, "#{pane_tty}"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=_TMUX_TIMEOUT_S, check=False)
    except OSError, subprocess.TimeoutExpired:
        return ""
    if done.stdout.strip() != process.tty:
        return ""
    return qualify_pane(pane, env)


def qualify_pane(pane: str, env: Mapping[str, str]) -> str:
    """Prefix `pane` with the enclosing tmux server's socket path, unless that is the default server or there is none.

    A socket name alone would refer to a different server if the daemon has a different `TMUX_TMPDIR`.
    """
    socket = env.get("TMUX", "").rsplit(",", 2)[0]
    is_default = socket == f"/tmp/tmux-{os.getuid()}/default" and not env.get("TMUX_TMPDIR")  # noqa: S108
    return pane if is_default or not socket else f"{socket}:{pane}"
