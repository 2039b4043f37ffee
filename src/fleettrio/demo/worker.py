"""The demo's worker, which runs in a tmux pane: `python -m fleettrio.demo.worker --log FILE --hold FILE`.

The worker is independent of the rest of the demo, and the daemon identifies it by its terminal. In each turn it takes
the short id from the frame, reads the exact body with `fleettrio show ID --body`, picks an unpredictable number, logs
the body's hash and the number, and sends both with `fleettrio reply ID`. If the task has a line `Ask NAME: QUESTION`,
the worker asks that question mid-turn and quotes the answer in its reply.

Invariants:
1. A turn is logged before it is processed, and the number is logged before it is sent.
2. The reply is withheld while the hold file exists, for up to `TIMEOUT_S` seconds.
3. Commands are retried while the daemon is down. The reply has an idempotency key, so a retry creates no duplicate.

The log has one JSON object per line. The events and their fields are `begun`, `turn` (`id stale`), `read` (`id size
sha256 shown number`), `asked` (`id answer`), `answered` (`id reply`) and `failed` (`id why`). `sha256` is the hash of
the stored body, `shown` is the hash of the framed text, and `stale` lists the frame's warnings about changed code.
"""

import argparse
import contextlib
import hashlib
import json
import os
import re
import secrets
import subprocess
import sys
import termios
import time
import tty
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO

from fleettrio.errors import NO_BROKER, NO_DAEMON, UNKNOWN, USAGE
from fleettrio.testing.agents.composer import Composer, paint, read_options, run
from fleettrio.transports.text.frame import unframe

ANSWER = "I read {size} bytes.\nsha256 {sha256}\nnumber {number}\n"
TIMEOUT_S = 120.0
_POLL_INTERVAL_S = 0.1

_footer = re.compile(r"\A\[fleettrio [0-9a-f]+\] end of (?P<id>[0-9a-f]{8}) · to answer:")


_stale = re.compile(r"(?m)^\[fleettrio [0-9a-f]+\] stale: (.+)$")
_question = re.compile(r"(?m)^Ask (?P<who>\S+): (?P<what>.+)$")


def find_id(text: str) -> str | None:
    """Return the short id from a frame's last line, or None if `text` is not a frame that expects a reply."""
    found = _footer.match(text.rsplit("\n", 1)[-1])
    return found["id"] if found else None


class Worker(Composer):
    """A fake agent that replies to each task. During a turn its screen shows it as busy, and pasted input waits."""

    def __init__(
        self, log: BinaryIO, hold: Path, command: Sequence[str], show: Callable[[list[str]], None] = paint
    ) -> None:
        """Create a worker that runs fleettrio as `command` and draws its screen with `show`."""
        super().__init__(read_options(["--hold", "--log", os.devnull]), log)
        self._hold = hold
        self._command = command
        self._show = show

    def screen(self) -> list[str]:
        return ["worker", *super().screen()[1:]]

    def _turn(self, data: bytes) -> None:
        text = data.decode("utf-8", "surrogateescape")
        short = find_id(text)
        if short is None:
            self.note("ignored", text=text[:200])
            return
        self.note("turn", id=short, stale=_stale.findall(text))
        self.mode = "working"
        self._show(self.screen())
        try:
            self.history.append(self._work(short, text))
        except OSError as error:
            self.note("failed", id=short, why=str(error))
        self.rest()

    def _work(self, short: str, text: str) -> str:
        """Read a task, log it and reply. Return a summary line for the screen."""
        body = self._read(short)
        sha256 = hashlib.sha256(body).hexdigest()
        shown = hashlib.sha256(unframe(text).encode("utf-8", "surrogateescape")).hexdigest()
        number = secrets.randbelow(10**9)
        self.note("read", id=short, size=len(body), sha256=sha256, shown=shown, number=number)
        _wait_for_release(self._hold)
        answer = ANSWER.format(size=len(body), sha256=sha256, number=number) + self._ask(short, body)
        self.note("answered", id=short, reply=self._reply(short, answer.encode()))
        return f"{short}: {len(body)} bytes, number {number}"

    def _read(self, short: str) -> bytes:
        """Return the exact stored body. Retry while the daemon is down, and raise `OSError` on any other failure."""
        for result in self._attempts(("show", short, "--body")):
            if result.returncode == 0:
                return result.stdout
            if result.returncode != NO_DAEMON:
                raise OSError(_describe_failure(result))
        raise OSError("timed out waiting for the daemon")

    def _ask(self, short: str, body: bytes) -> str:
        """Ask the task's question and return a line quoting the answer, or an empty string if it has no question."""
        question = _question.search(body.decode("utf-8", "replace"))
        if question is None:
            return ""
        command = [*self._command, "ask", question["who"], question["what"]]
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        if result.returncode != 0:
            raise OSError(_describe_failure(result))
        answer = unframe(result.stdout.decode("utf-8", "replace"))
        self.note("asked", id=short, answer=answer)
        return f"answered {answer}\n"

    def _reply(self, short: str, answer: bytes) -> str:
        """Send the reply, retrying until the broker confirms it, and return its id.

        The key makes the command idempotent. A reply that failed or has an unknown outcome is retried by id.
        """
        reply = ""
        command: list[str] = ["reply", short, "-", "--key", short, "--json"]
        for result in self._attempts(command, answer):
            if result.stdout:
                reply = json.loads(result.stdout)["messages"][0]["msg_id"]
            if result.returncode == 0 or (reply and result.returncode == USAGE):  # USAGE: no longer needs a retry
                return reply
            if result.returncode not in (UNKNOWN, NO_DAEMON, NO_BROKER):
                raise OSError(_describe_failure(result))
            if reply:
                command[:] = ["send", "--retry", reply, "-", "--json"]
        raise OSError("timed out waiting for the daemon or the broker")

    def _attempts(self, command: Sequence[str], stdin: bytes = b"") -> Iterator[subprocess.CompletedProcess[bytes]]:
        """Run `command` repeatedly for up to `TIMEOUT_S` seconds. The caller may modify it between attempts."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            yield subprocess.run([*self._command, *command], input=stdin, capture_output=True, check=False)
            time.sleep(_POLL_INTERVAL_S)


def _describe_failure(result: subprocess.CompletedProcess[bytes]) -> str:
    return f"{' '.join(result.args[-4:])}: exit {result.returncode}: {result.stderr.decode(errors='replace').strip()}"


def _wait_for_release(hold: Path) -> None:
    """Wait until the hold file is removed, for up to `TIMEOUT_S` seconds."""
    deadline = time.monotonic() + TIMEOUT_S
    while hold.exists() and time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL_S)


@contextlib.contextmanager
def _raw_terminal() -> Iterator[None]:
    """Enable raw input and bracketed paste, and restore the terminal on exit."""
    before = termios.tcgetattr(0)
    tty.setraw(0, termios.TCSANOW)
    os.write(1, b"\x1b[?2004h")
    try:
        yield
    finally:
        os.write(1, b"\x1b[?2004l\r\n")
        termios.tcsetattr(0, termios.TCSANOW, before)


def main() -> None:
    parser = argparse.ArgumentParser(description="Run an agent that replies to each task with its size and SHA-256.")
    parser.add_argument("--log", required=True, help="append events to this file as JSON lines")
    parser.add_argument("--hold", required=True, type=Path, help="withhold replies while this file exists")
    options = parser.parse_args()
    unused_wakeup, _ = os.pipe()
    with open(options.log, "ab") as log, _raw_terminal():
        worker = Worker(log, options.hold, [sys.executable, "-P", "-m", "fleettrio"])
        worker.note("begun", pid=os.getpid())
        run(worker, unused_wakeup)


if __name__ == "__main__":
    main()
