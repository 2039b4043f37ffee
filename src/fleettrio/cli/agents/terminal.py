"""`fleettrio peek --terminal`: open an agent's terminal, through ssh if it is on a connected host."""

import os
import shlex
import subprocess
import sys

from fleettrio.config.paths import resolve_paths
from fleettrio.errors import FAILED, FleetTrioError
from fleettrio.panes.tmux_program import with_known_terminal
from fleettrio.schema.steering import Peeked
from fleettrio.ssh.links import operator_script, read_links
from fleettrio.ssh.shell import Login


def open_terminal(peeked: Peeked, this_host: str) -> int:
    """Show the agent's terminal in this one until the user detaches, and return the exit code."""
    (name, _, host), paths = peeked.agent.partition("@"), resolve_paths(os.environ)
    if not peeked.attach:
        text = f"{peeked.agent} does not run in a terminal that fleettrio opened"
        raise FleetTrioError(text, hint=f"`fleettrio peek {peeked.agent} -f` follows its output")
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise FleetTrioError("--terminal needs a terminal", hint=f"`fleettrio peek {peeked.agent}` prints its screen")
    env, folder = {key: value for key, value in os.environ.items() if key != "TMUX"}, None  # tmux refuses to nest
    if host == this_host:
        command = shlex.split(peeked.attach)
        env = with_known_terminal(env)
    elif link := read_links(paths).get(host):
        login, script = (
            Login(paths, link.ssh),
            operator_script(link.command, link.token_file, "peek", "--terminal", name),
        )
        command, folder = [*login.argv("-t"), "-c", shlex.quote(script)], login.folder
    else:
        text = f"this host has no ssh link to {host}"
        raise FleetTrioError(text, hint=f"log in there, and run `fleettrio peek --terminal {name}`")
    return FAILED if subprocess.run(command, cwd=folder, env=env, check=False).returncode else 0
