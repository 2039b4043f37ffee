"""Parse the tutorial's code blocks and run them in shells that simulate its machines.

An HTML comment before a code block says how to treat it:

- `<!-- run: desk -->` runs the block on the machine `desk`. Add `, paste: WORD` to replace WORD with the invitation
  that the previous block printed, or `, until: TEXT` to repeat the block until its output contains TEXT, for state that
  takes time to reach another host.
- `<!-- prints -->` marks the expected output of the previous block. A line with only `…` matches any number of lines,
  and values that differ between runs (`VOLATILE_PATTERNS`) are ignored.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
import pty
import re
import select
import shlex
import signal
import sys
import termios
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import HostTrouble

__all__ = ("INVITATION", "Block", "Machine", "install_fake_claude", "output_matches", "parse_blocks")

TIMEOUT_S = 300.0
_BLOCK = re.compile(r"^<!-- (run: [^>]+|prints) -->\n```\w*\n(.*?)^```$", re.MULTILINE | re.DOTALL)
INVITATION = r"(?m)^ft-invite-1:\S+$"
VOLATILE_PATTERNS = (
    (INVITATION, "INVITATION"),
    (r"\b(?:[0-9a-f]{8}|[0-9a-f]{32})\b", "ID"),
    (r"\bfleet-[0-9a-f]{6}\b", "FLEET"),
    (r"\b\d\d:\d\d\b", "TIME"),
    (r"\bprocess \d+", "PROCESS"),
    (r"[+-]?\b[\d.]+ m?s\b", "DURATION"),
    (r"%\d+", "PANE"),
)


@dataclasses.dataclass(frozen=True, slots=True)
class Block:
    """A shell script from the tutorial, with the machine that runs it and its expected output."""

    machine: str
    script: str
    prints: str = ""
    paste: str = ""
    until: str = ""


def parse_blocks(page: str) -> list[Block]:
    """Return the runnable blocks in page order."""
    found: list[Block] = []
    for directive, text in _BLOCK.findall(page):
        if directive == "prints":
            assert not found[-1].prints, text
            found[-1] = dataclasses.replace(found[-1], prints=text)
            continue
        options = dict(part.split(": ", 1) for part in directive.split(", "))
        found.append(Block(options.pop("run"), text, **options))
    return found


def output_matches(expected: str, printed: str) -> bool:
    """Check actual output against the sample on the page."""
    pattern = "".join(
        r"(?:[^\n]*\n)*" if line == "…" else re.escape(line) + r"\n" for line in _normalise(expected).splitlines()
    )
    return re.fullmatch(pattern, _normalise(printed).rstrip("\n") + "\n") is not None


def _normalise(text: str) -> str:
    for pattern, placeholder in VOLATILE_PATTERNS:
        text = re.sub(pattern, placeholder, text)
    return text


class Machine:
    """An interactive shell with its own terminal and home directory."""

    def __init__(self, name: str, folder: Path, env: Mapping[str, str]) -> None:
        self.name = name
        self.home = folder / name
        self.home.mkdir()
        self.bin = self.home / "bin"
        self.bin.mkdir()
        self.install("fleettrio", f'exec {shlex.join(COMMAND)} "$@"')
        git = {f"GIT_{role}_{key}": "ann@example.org" for role in ("AUTHOR", "COMMITTER") for key in ("NAME", "EMAIL")}
        self.env = {
            **env,
            **git,
            "GIT_CONFIG_NOSYSTEM": "1",
            "HOME": str(self.home),
            "PATH": f"{self.bin}{os.pathsep}{env['PATH']}",
            "PS1": "",
            "PS2": "",
            "TERM": "dumb",
            "COLUMNS": "80",
        }
        self._terminal = -1
        self._count = 0

    def install(self, name: str, script: str) -> None:
        """Install a shell script as the command `name`, first on this machine's PATH."""
        (self.bin / name).write_text(f"#!/bin/sh\n{script}\n", "utf-8")
        (self.bin / name).chmod(0o755)

    @contextlib.contextmanager
    def log_in(self, prefix: Sequence[str]) -> Iterator[None]:
        """Run the shell for the duration of the block. `prefix` is the command that enters the machine."""
        pid, self._terminal = pty.fork()
        if not pid:
            try:
                os.execvpe(prefix[0], [*prefix, "bash", "--norc", "--noprofile", "--noediting", "-i"], self.env)  # noqa: S606
            finally:
                os._exit(127)
        try:
            termios.tcsetwinsize(self._terminal, (40, 80))
            self._type("stty -echo; set +m; cd")
            self.run("true")
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            os.close(self._terminal)

    def run(self, script: str) -> str:
        """Run a script and return its output. Raises `HostTrouble` if any command fails."""
        self._count += 1
        file, end = self.home / f".block-{self._count}", f"@end-{self._count}@"
        file.write_text(script, "utf-8")
        file.chmod(0o644)
        self._type(f'trap \'echo @fail""ed@\' ERR; . {file}; trap - ERR; echo {end[:4]}""{end[4:]}')
        printed = self._read(end)
        if "@failed@" in printed:
            raise HostTrouble(f"{self.name}$ {script}\n{printed}")
        return printed

    def run_until(self, script: str, text: str) -> str:
        """Repeat a script until it succeeds and its output contains `text`."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                printed = self.run(script)
            except HostTrouble as error:
                printed = str(error)
                if time.monotonic() > deadline:
                    raise
            else:
                if text in printed:
                    return printed
            if time.monotonic() > deadline:
                raise HostTrouble(f"{self.name}$ {script}\nnever printed {text!r}; last output:\n{printed}")

    def _type(self, line: str) -> None:
        os.write(self._terminal, line.encode() + b"\n")

    def _read(self, end: str) -> str:
        """Read output up to the marker `end`, omitting progress lines that were overwritten."""
        data, deadline = b"", time.monotonic() + TIMEOUT_S
        while f"{end}\r\n".encode() not in data:
            if time.monotonic() > deadline:
                raise HostTrouble(
                    f"{self.name}: script did not finish within {TIMEOUT_S:g} s\n{data.decode('utf-8', 'replace')}"
                )
            if select.select([self._terminal], [], [], 0.2)[0]:
                data += os.read(self._terminal, 65_536)
        text = data.decode("utf-8", "replace").partition(end)[0].replace("\r\n", "\n")
        return re.sub(r"[^\n\r]*\r(?:\x1b\[[0-9;]*[A-Za-z])*", "", text)


def install_fake_claude(machine: Machine, source: str, reviewer: Path) -> None:
    """Install a fake `claude` command that runs the `reviewer` script on each turn."""
    on_turn = shlex.join([sys.executable, str(reviewer)])
    machine.install(
        "claude",
        '[ "$1" = --help ] && exec echo "  --settings"\n'
        f"export PYTHONPATH={source} STANDIN_OPTIONS={shlex.quote(f'--on-turn {shlex.quote(on_turn)}')}\n"
        f'exec {sys.executable} -m fleettrio.testing.agents.harness claude --log "{machine.home}/reviewer.jsonl" "$@"',
    )
