"""Parse the code blocks of the manual's pages and run them in shells that simulate its machines.

Each block runs in a new terminal. An HTML comment before it says how to treat it:

- `<!-- run: desk -->` runs the block on the machine `desk`, and `<!-- run: prompts -->` runs each line on the machine
  that its prompt names. These options may follow, separated by commas:
  - `paste: WORD` replaces WORD with the invitation that the previous command printed.
  - `until: TEXT` repeats the block until its output contains TEXT, for state that takes time to reach another host.
  - `leave: TEXT` goes on to the next block once this one has printed TEXT, and leaves it running.
  - `exit: CODE` expects the last command to fail with this code.
- `<!-- prints -->` marks the expected output of the previous block. A line with only `…` matches any number of lines,
  and values that differ between runs (`VOLATILE_PATTERNS`) are ignored.
- `<!-- sees: NAME -->` and `<!-- calls: NAME -->` mark a frame and a tool call, which the page's own test checks.

The installation block has no comment, and runs on `laptop`. A launcher for the working tree takes the place of what
`pip` would install; `tests/release/e2e/ssh/test_installation.py` has real installations.
"""

import contextlib
import copy
import dataclasses
import itertools
import os
import re
import select
import shlex
import shutil
import subprocess
import sys
import termios
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from fleettrio.testing.agents import headless
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import HostTrouble

TIMEOUT_S = 900.0
"""A first `connect` installs fleettrio and RabbitMQ, which takes minutes on a busy machine."""
_BLOCK = re.compile(r"^<!-- (run: [^>]+|prints) -->\n```\w*\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_INSTALLATION = re.compile(r"^python3 -m venv (\S+) && \1/bin/pip install \.\n(.*?)^```$", re.MULTILINE | re.DOTALL)
INVITATION = r"(?m)^ft-invite-1:\S+$"
VOLATILE_PATTERNS = (
    (INVITATION, "INVITATION"),
    (r"\b(?:[0-9a-f]{8}|[0-9a-f]{32})\b", "ID"),
    (r"\b[0-9a-f]{12}\b", "COMMIT"),
    (r"\bsending [\d.]+ \w+", "sending SIZE"),
    (r"created, with (?:no new work|[^)]*\)\))", "created, with WORK"),
    (r"\bfleet-[0-9a-f]{6}\b", "FLEET"),
    (r"\b\d+:\d\d[ap]m \(\w+\)|\b\d\d:\d\d\b", "TIME"),
    (r"\bprocess \d+", "PROCESS"),
    (r"[+-]?\b[\d.]+ (?:m?s|min)\b", "DURATION"),
    (r"\bw[12]@", "MEMBER@"),
    (r"\bsend line \d", "send LINE"),
    (r"%\d+", "PANE"),
    (r"(no connection to the broker).*", r"\1"),  # the cause follows, and may begin on this line
)


@dataclasses.dataclass(frozen=True, slots=True)
class Block:
    """A shell script from a page, with the machine that runs it and its expected output."""

    machine: str
    script: str
    prints: str = ""
    paste: str = ""
    until: str = ""
    leave: str = ""
    exit: str = ""


def parse_blocks(page: str) -> list[Block]:
    """Return the runnable blocks in page order."""
    found: list[Block] = []
    for directive, text in _BLOCK.findall(page):
        if directive == "prints":
            assert not found[-1].prints, text
            found[-1] = dataclasses.replace(found[-1], prints=text)
            continue
        options = dict(part.split(": ", 1) for part in directive.split(", "))
        machine = options.pop("run")
        scripts = re.findall(r"(?m)^(\w+)\$ +(.*\n)", text) if machine == "prompts" else [(machine, text)]
        found += [Block(name, script, **options) for name, script in scripts]
    return found


def run_page(
    page: str, machines: Mapping[str, Machine], *, compares: bool = True, prepare: Callable = lambda _block: None
) -> list[str]:
    """Run a page's blocks in order and return the output of each. With `compares`, check it against the samples.

    `prepare` is called before each block, to cause what the page asks the reader to suppose.
    """
    if installation := _INSTALLATION.search(page):
        folder, rest = installation.groups()
        with machines["laptop"].new_terminal() as terminal:
            terminal.run(f"mkdir -p {folder}/bin; mv ~/bin/fleettrio {folder}/bin || test -x {folder}/bin/fleettrio")
            terminal.run(f"{rest}fleettrio --version")
    outputs: list[str] = []
    with contextlib.ExitStack() as left_open:
        for block in parse_blocks(page):
            prepare(block)
            script, machine = block.script, machines[block.machine]
            if block.paste and block.paste in script:
                (line,) = re.findall(INVITATION, outputs[-1])
                script = script.replace(block.paste, line)
            if block.exit:
                script = f"{script.rstrip()} && code=0 || code=$?; test $code = {block.exit}\n"
            if block.leave:
                printed = left_open.enter_context(machine.new_terminal(TERM="xterm")).run(script, block.leave)
            else:
                with machine.new_terminal() as terminal:
                    printed = terminal.run_until(script, block.until) if block.until else terminal.run(script)
            outputs.append(printed)
            print(f"{block.machine}$ {script}{printed}")
            if block.prints and compares:
                assert output_matches(block.prints, printed), (
                    f"{script}\nprinted:\n{printed}\nexpected:\n{block.prints}"
                )
    return outputs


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
        self.env = {
            **env,
            "GIT_CONFIG_NOSYSTEM": "1",
            "HOME": str(self.home),
            "PATH": f"{self.bin}{os.pathsep}{env['PATH']}",
            "PS1": "",
            "PS2": "",
            "TERM": "dumb",
            "COLUMNS": "80",
        }
        self._terminal = -1
        self.prefix: Sequence[str] = ()
        self._numbers = itertools.count()
        self.answers: Mapping[str, str] = {}
        """What the user types at each prompt. The first that matches applies."""

    def install(self, name: str, script: str) -> None:
        """Install a shell script as the command `name`, first on this machine's PATH."""
        (self.bin / name).write_text(f"#!/bin/sh\n{script}\n", "utf-8")
        (self.bin / name).chmod(0o755)

    @contextlib.contextmanager
    def log_in(self, prefix: Sequence[str]) -> Iterator[None]:
        """Run the shell for the duration of the block. `prefix` is the command that enters the machine."""
        self.prefix = prefix
        shell = ["bash", "--rcfile", str(self.home / ".bashrc"), "--noediting", "-i"]
        self._terminal, theirs = os.openpty()
        command = [shutil.which("setsid"), "--ctty", *prefix, *shell]
        process = subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=self.env)
        os.close(theirs)
        try:
            termios.tcsetwinsize(self._terminal, (40, 80))
            self._type("stty -echo; set +m; PS1=; cd ~/$START")
            self.run("true")
            yield
        finally:
            process.kill()
            process.wait()
            os.close(self._terminal)

    @contextlib.contextmanager
    def new_terminal(self, **env: str) -> Iterator[Machine]:
        """Open another shell on this machine, which knows only what `~/.bashrc` tells it.

        It starts in the folder that the variable `START` names, or else in the home directory.
        """
        other = copy.copy(self)
        other.env = self.env | env
        with other.log_in(self.prefix):
            yield other

    def run(self, script: str, leave: str = "") -> str:
        """Return a script's output, once it ends or prints `leave`. Raises `HostTrouble` if any command fails."""
        number = next(self._numbers)
        file, end = self.home / f".block-{number}", f"@end-{number}@"
        file.write_text(script, "utf-8")
        file.chmod(0o644)
        self._type(f'trap \'echo @fail""ed@\' ERR; . {file}; trap - ERR; echo {end[:4]}""{end[4:]}')
        printed = self._read(end, leave)
        if "@failed@" in printed or leave not in printed:
            raise HostTrouble(f"{self.name}$ {script}\n{printed}")
        return printed

    def run_until(self, script: str, text: str) -> str:
        """Repeat a script until it succeeds and its output, with single spaces, contains `text`."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                printed = self.run(script)
            except HostTrouble as error:
                printed = str(error)
                if time.monotonic() > deadline:
                    raise
            else:
                if text in " ".join(printed.split()):
                    return printed
            if time.monotonic() > deadline:
                raise HostTrouble(f"{self.name}$ {script}\nnever printed {text!r}; last output:\n{printed}")
            time.sleep(1)

    def _type(self, line: str) -> None:
        os.write(self._terminal, line.encode() + b"\n")

    def _read(self, end: str, leave: str) -> str:
        """Read output up to the marker `end` or the text `leave`, omitting progress lines that were overwritten."""
        data, deadline = b"", time.monotonic() + TIMEOUT_S
        while f"{end}\r\n".encode() not in data:
            if leave and leave.encode() in data:
                return data.decode("utf-8", "replace")
            if time.monotonic() > deadline:
                raise HostTrouble(
                    f"{self.name}: script did not finish within {TIMEOUT_S:g} s\n{data.decode('utf-8', 'replace')}"
                )
            if select.select([self._terminal], [], [], 0.2)[0]:
                data += os.read(self._terminal, 65_536)
                if prompt := next((each for each in self.answers if data.endswith(each.encode())), ""):
                    self._type(self.answers[prompt])
                    data += b"\r\n"
        text = data.decode("utf-8", "replace").partition(end)[0].replace("\r\n", "\n")
        return re.sub(r"[^\n\r]*\r(?:\x1b\[[0-9;]*[A-Za-z])*", "", text)


def install_fake_harness(machine: Machine, name: str, source: str, reviewer: Path, *, connects: bool = False) -> None:
    """Install a fake `claude` or `codex` command that runs the `reviewer` script on each turn.

    If it `connects`, the script also runs in the background from the start, with the argument `connect`.
    """
    on_turn = shlex.join([sys.executable, str(reviewer)])
    machine.install(
        name,
        f'[ "$1" = --version ] && exec echo {headless.VERSIONS[name]}\n'
        f'case "$1" in -p | app-server) exec {sys.executable} {headless.__file__} {shlex.quote(on_turn)} "$@"; esac\n'
        f"export PYTHONPATH={source} STANDIN_OPTIONS={shlex.quote(f'--on-turn {shlex.quote(on_turn)}')}\n"
        f"{f'{on_turn} connect > /dev/null 2>&1 &' if connects else ''}\n"
        f'exec {sys.executable} -m fleettrio.testing.agents.harness {name} --log "{machine.home}/agent-$$.jsonl" "$@"',
    )
