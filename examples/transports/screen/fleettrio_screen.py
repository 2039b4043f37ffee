"""A transport for GNU screen. `TerminalTransport` does the delivery; this module only drives the terminal."""

import os
import re
import tempfile
from collections import defaultdict
from collections.abc import Mapping

import trio

from fleettrio.errors import ConfigError
from fleettrio.panes.terminal import EnterForm, PaneFacts, Screen, TerminalError
from fleettrio.transports.harness import Harness
from fleettrio.transports.terminal import TerminalTransport

_locks: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)  # overlapping commands make a query fail or hang


def open_screen(target: str, harness: Harness, env: Mapping[str, str]) -> TerminalTransport:
    """Open a transport to the only window of the session `target`. This is the plugin's entry point."""
    if not re.fullmatch(r"[\w.-]{1,80}", target):
        raise ConfigError([f"{target!r} is not a valid screen session name"], hint="list sessions with `screen -ls`")
    return TerminalTransport("screen", _Session(target, env), harness)


class _Session:
    def __init__(self, session: str, env: Mapping[str, str]) -> None:
        self.name, self._session, self._env = f"screen {session}", session, {**os.environ, **env}

    async def look(self, *, joined: bool) -> Screen | None:
        with tempfile.NamedTemporaryFile() as copy:
            await self._run("-X", "hardcopy", copy.name)
            cursor = re.search(r"\((\d+),(\d+)\)/\((\d+),(\d+)\)", await self._run("-Q", "info"))
            shown = copy.read().decode("latin-1").replace("\0", "─")  # screen 4 copies a horizontal rule as NULs
        if not (server := re.search(rf"(\d+)\.{re.escape(self._session)}\t(?!.*[Dd]ead)", await self._run("-ls"))):
            return None
        if not cursor:
            raise TerminalError(f"{self.name} did not answer a query")
        x, y, width, height = map(int, cursor.groups())
        pid = int((await trio.Path(f"/proc/{server[1]}/task/{server[1]}/children").read_text()).split()[0])
        tty = os.readlink(f"/proc/{pid}/fd/0")
        facts = PaneFacts(pane="", pid=pid, tty=tty, width=width, height=height, cursor_x=x - 1, cursor_y=y - 1)
        return Screen(facts, tuple(line.rstrip(" ") for line in shown.split("\n")))

    async def paste(self, data: bytes, *, framed: bool) -> bool:
        data = b"\x1b[200~" + data + b"\x1b[201~" if framed else data
        for at in range(0, len(data), 1000):  # use `stuff`: a buffer read from a file has its line endings changed
            await self._run("-X", "stuff", re.sub(rb"[\\^]", rb"\\\g<0>", data[at : at + 1000]))
        return True

    async def press(self, form: EnterForm, shown: str) -> bool:
        return await self.paste(b"\r", framed=False)

    async def _run(self, *args: str | bytes) -> str:
        command = ["screen", "-S", self._session, "-p", "0", *args]
        async with _locks[self._session]:
            result = await trio.run_process(command, env=self._env, capture_stdout=True, check=False)
        return os.fsdecode(result.stdout)
