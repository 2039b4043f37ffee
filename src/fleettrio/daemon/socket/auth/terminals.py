"""Find the callers whose terminal does not show that a person is calling.

tmux does not record who opened a pane, so the pane's first process has to show it:

1. On the private server, a pane is an agent's unless it has `OPERATOR_PANE`.
2. On any other server, a pane is the user's unless it has an agent's PATH. A popup gets no variables from the command
   that opens it, but that command runs until the popup closes.

A relay, such as `ssh -R` or socat, needs a socket towards its real caller, either itself or in another process of its
command. A bundled client may have such sockets too, so it proves that it is no relay (`locations.connect_client`).

Every function may block.
"""

import os
from collections.abc import Mapping, Sequence

from fleettrio._util.environment import HARNESS_MARKS, OPERATOR_PANE, has_agent_path
from fleettrio._util.processes import arguments_of, environment_of, group_members, has_network_socket, running_pids
from fleettrio.daemon.socket.auth.callers import AGENT_PANE, RELAY, Process


def terminal_doubt(private_server: str, ancestors: tuple[Process, ...], is_client: bool) -> str:
    """Return `Process.doubt` for a caller. `is_client` says that it is a bundled client."""
    for depth, parent in enumerate(ancestors[1:], 1):
        if parent.tmux and _is_agents_pane(_pane_environment(ancestors[:depth]), parent.tmux, private_server):
            return AGENT_PANE
    caller = ancestors[0]
    return RELAY if caller.tty and not is_client and any(map(has_network_socket, group_members(caller.pid))) else ""


def tmux_command(argv: Sequence[str]) -> tuple[str, ...]:
    """Return `argv` if it is that of tmux, which may have replaced it with a title such as `tmux: server (SOCKET)`."""
    return tuple(argv) if argv and (os.path.basename(argv[0]) == "tmux" or argv[0].startswith("tmux:")) else ()


def _pane_environment(processes: Sequence[Process]) -> Mapping[str, str]:
    """Return the first readable environment from a pane down to the caller. macOS hides that of its own shells."""
    return next(filter(None, (environment_of(process.pid) for process in reversed(processes))), {})


def _is_agents_pane(env: Mapping[str, str], server: tuple[str, ...], private_server: str) -> bool:
    if any(private_server in word for word in server):
        return OPERATOR_PANE not in env
    return has_agent_path(env) or ("TMUX_PANE" not in env and any(map(_is_agents_popup_command, running_pids())))


def _is_agents_popup_command(pid: int) -> bool:
    if {"popup", "display-popup"}.isdisjoint(tmux_command(arguments_of(pid))):
        return False
    env = environment_of(pid)
    return has_agent_path(env) or not env.keys().isdisjoint(HARNESS_MARKS)
