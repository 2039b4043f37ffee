"""What outlasts `fleettrio uninstall`: the programs that fleettrio started, and the installation itself."""

import contextlib
import dataclasses
import os
import re
import shlex
import shutil
import sys
from pathlib import Path

import msgspec

from fleettrio._util.environment import OPERATOR_PANE
from fleettrio._util.own_copy import own_copy, removable_paths
from fleettrio._util.processes import arguments_of
from fleettrio.cli.admin.setup import display_path
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import echo
from fleettrio.config.paths import Paths
from fleettrio.daemon.agents.launch.launcher import server_name
from fleettrio.panes.processes import Process, end_process, process_of
from fleettrio.panes.tmux_program import tmux_program
from fleettrio.panes.tmux_server import Pane, PrivateTmuxServer

_RECORDS = ("streams/*/process.json", "output/*.pid")
"""In the state folder: the pid and start time of each stream or ACP program, and of each command's latest run."""
_ORIGIN = f"#{{pane_id}}|#{{m:?*,#{{pane_start_command}}}}#{{m:*{OPERATOR_PANE}=1*,#{{pane_start_command}}}}|#S"
_START_UP_FILES = (".bashrc", ".bash_profile", ".profile", ".zshrc", ".zprofile", ".zshenv", ".config/fish/config.fish")


class _Server(PrivateTmuxServer):
    """The private tmux server, in which the operator may have opened further panes."""

    async def own_panes(self) -> dict[Pane, str]:
        """Return the panes that fleettrio opened, each with the name of its session.

        A pane of `fleettrio CLIENT` has `OPERATOR_PANE` in its command. A spawned one is the oldest of its session.
        """
        panes = sorted(await self.panes(), key=lambda pane: int(pane.pane[1:]))
        oldest = {pane.session: pane for pane in reversed(panes)}
        listed = (await self._run("list-panes", "-a", "-F", _ORIGIN)).stdout.decode("utf-8", "replace")
        origins = {pane: rest for pane, *rest in re.findall(r"(?m)^(%\d+)\|1([01])\|(.*)$", listed)}
        return {
            pane: origin[1]
            for pane in panes
            if (origin := origins.get(pane.pane)) and (origin[0] == "1" or (pane.mark and oldest[pane.session] is pane))
        }

    async def close(self, pane: Pane) -> None:
        """Close one pane and end its processes. The server exits with its last pane."""
        process = None if pane.dead else process_of(pane.pid)
        await self._run("kill-pane", "-t", pane.pane)
        if process:
            await end_process(process)


@dataclasses.dataclass(frozen=True, slots=True)
class Programs:
    """The running programs that the daemon and the commands of one home have started."""

    server: _Server
    panes: dict[Pane, str]
    has_panes: bool
    """Whether the server has any pane, including the operator's."""
    background: list[Process]

    @property
    def names(self) -> list[str]:
        commands = (f"{one_line(shlex.join(arguments_of(one.pid)), 60)} (process {one.pid})" for one in self.background)
        return [*(f"{one_line(session, 60)} (in tmux)" for session in self.panes.values()), *commands]

    async def end(self) -> None:
        for pane in self.panes:
            await self.server.close(pane)
        for process in self.background:
            await end_process(process)

    def print_commands(self) -> None:
        """Print the commands that end what is running. Each background program leads its process group."""
        if self.background:
            print("to end the programs in the background:")
            print("  kill -TERM", *(-process.pid for process in self.background))
        if self.has_panes:
            print("to end fleettrio's tmux server, with any panes that you opened in it:")
            print(f"  {shlex.quote(tmux_program())} -L {self.server.socket} kill-server")


async def find_programs(paths: Paths) -> Programs:
    """Find them without the daemon, which must have stopped, or it would start some of them again."""
    background: list[Process] = []
    for record in (file for pattern in _RECORDS for file in sorted(paths.state_dir.glob(pattern))):
        with contextlib.suppress(OSError, msgspec.DecodeError):
            background.append(msgspec.json.decode(record.read_bytes(), type=Process))
    server, session = _Server(server_name(paths), {}), os.getsid(0)  # this command must outlive the programs
    has_panes = bool(shutil.which(tmux_program()) and await server.panes())
    panes = (
        {pane: name for pane, name in (await server.own_panes()).items() if pane.pid != session} if has_panes else {}
    )
    return Programs(server, panes, has_panes, [one for one in background if one.is_alive and one.pid != session])


def print_installation(prefix: Path) -> None:
    """Print how to remove the installation in the Python environment `prefix`, and its lines in start-up files."""
    if own_copy():
        echo("`fleettrio connect` installed this copy; run `fleettrio host remove HOST` where that ran, then:")
        print(f"  rm -r {shlex.join(removable_paths())}")
        return
    print("to remove the package:")
    for record, command in (("uv-receipt.toml", "uv tool"), ("pipx_metadata.json", "pipx")):
        if (prefix / record).exists():
            print(f"  {command} uninstall {shlex.quote(prefix.name)}")
            return
    print(f"  {shlex.quote(sys.executable)} -m pip uninstall fleettrio")
    if (prefix / "pyvenv.cfg").exists():
        echo(f"if you use the virtual environment {display_path(prefix)} for nothing else, delete it", indent="  ")
        for place in _path_lines(prefix / "bin"):
            print(f"  and remove it from the PATH in {place}")


def _path_lines(folder: Path) -> list[str]:
    """Return the places in the shells' start-up files that put `folder` on the PATH."""
    short = display_path(folder)
    spellings = (str(folder), short, short.replace("~", "$HOME", 1), short.replace("~", "${HOME}", 1))
    places = []
    for name in _START_UP_FILES:
        with contextlib.suppress(OSError):
            lines = os.fsdecode(Path(os.path.expanduser(f"~/{name}")).read_bytes()).split("\n")
            for number, line in enumerate(lines, 1):
                if "path" in line.lower() and any(each in line for each in spellings):
                    places.append(f"~/{name}, line {number}")
    return places
