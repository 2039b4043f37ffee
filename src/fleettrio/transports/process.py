"""A transport that runs a command for each message, with the framed text on its standard input.

1. Only one command runs at a time. Meanwhile the agent is working and nothing is delivered, regardless of `when`.
2. The text is written to an anonymous file before the command starts, so a daemon crash cannot truncate it.
3. The command runs in its own session with its output in a file, so neither the daemon's exit nor a terminal affects
   it. A thread reaps it, which avoids zombies without needing a task. The next daemon finds it by a pid file.
4. The outcome is `submitted` once the command has read the message, fetched it by its id or exited with code 0. If it
   started but did none of these, the outcome is `unconfirmed`.
5. An interrupt ends the command and every process in its session.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO

import msgspec
import trio

from fleettrio._util.environment import inheritable, without_secrets
from fleettrio._util.files import read_tail
from fleettrio.errors import ConfigError
from fleettrio.panes.processes import Process, end_process, process_of
from fleettrio.transports.backoff import Backoff
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text
from fleettrio.transports.steering import SteeringError

__all__ = ("ProcessTransport", "find_program", "open_output")

READ_BOUND_S = 10.0
"""How long a command may take to read its message before the delivery is unconfirmed."""
POLL_S = 0.02
WATCH_S = 0.25
OUTPUT_LIMIT = 4 * 1024 * 1024
"""Size in bytes above which the output file is cut down to its last `TAIL_BYTES`."""
TAIL_BYTES = 64 * 1024


def find_program(program: str, cwd: str, path: str | None) -> str | None:
    """Locate `program` as if it were started in `cwd` with PATH set to `path`. Return None if it cannot be run."""
    return shutil.which(os.path.join(cwd, program) if os.sep in program else program, path=path)


class ProcessTransport:
    """Runs `argv` (without a shell) in `cwd` with exactly `env`, which defaults to this process's environment.

    Output is appended to the file `output`, or discarded if that is None. `FLEETTRIO_MSG_ID` is set to the message's
    short id.
    """

    name = "process"
    wakes = True

    def __init__(
        self,
        argv: Sequence[str],
        *,
        env: Mapping[str, str] | None = None,
        cwd: str = "",
        output: Path | None = None,
        read_bound_s: float = READ_BOUND_S,
    ) -> None:
        if not argv:
            raise ConfigError(["no command was given for a process agent"], hint="attach it with --command")
        self._argv, assigned = _split_assignments(argv)
        self._env = {**(without_secrets(inheritable(os.environ)) if env is None else env), **assigned}
        self._cwd = cwd or None
        self._output = output
        self._read_bound_s = read_bound_s
        self._running: subprocess.Popen[bytes] | None = None
        self._runs = 0
        self._is_ending = False
        self._unfetched: str | None = None
        """The short id of the latest message, until the command fetches it."""
        self._output_start = 0
        """Where the output of the latest run starts in the file."""
        self._pid_file = output and output.with_suffix(".pid")
        self._inherited = _read_pid_file(self._pid_file) if self._pid_file else None
        """The command that an earlier daemon started last."""

    async def state(self) -> AgentState:
        """Return `WORKING` while a command is running, and `IDLE` otherwise."""
        return AgentState.WORKING if self._is_running() else AgentState.IDLE

    async def reserve(self, when: str) -> Reserved | NotReady:
        """Check that no command is running and that the program and working directory exist."""
        if self._is_running():
            return NotReady(AgentState.WORKING, "the agent's command is still processing an earlier message")
        if find_program(self._argv[0], self._cwd or "", self._env.get("PATH")) is None:
            return NotReady(AgentState.UNKNOWN, f"the command {self._argv[0]} was not found or is not executable")
        if self._cwd is not None and not await trio.Path(self._cwd).is_dir():
            return NotReady(AgentState.UNKNOWN, f"the working directory {self._cwd} does not exist")
        return Reserved(str(self._runs), AgentState.IDLE)

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        """Start the command with `text` as its input. It keeps running after this returns, even if the daemon exits."""
        if self._is_running() or reserved.generation != str(self._runs):
            return Delivery.nothing("the command was started for another message since the readiness check")
        data = text.framed.encode()
        with tempfile.TemporaryFile(prefix="fleettrio-") as source:
            source.write(data)
            source.seek(0)
            try:
                child = self._start(source, text.short_id)
            except OSError as error:
                return Delivery.nothing(f"{self._argv[0]} could not be started: {error.strerror}")
            return await self._wait_until_read(child, source.fileno(), len(data))

    def on_fetched(self, short_id: str) -> None:
        """Record that the agent has fetched a message from the daemon, instead of reading its input."""
        if short_id == self._unfetched:
            self._unfetched = None

    async def close(self) -> None:
        """Do nothing: a running command is left to finish."""

    async def output(self, lines: int) -> str:
        """Return the end of the latest run's output."""
        try:
            size = self._output.stat().st_size - self._output_start if self._output else 0
        except OSError:
            return ""
        if self._output is None or size <= 0:
            return ""
        return (await trio.to_thread.run_sync(read_tail, self._output, min(size, TAIL_BYTES))).decode(
            "utf-8", "replace"
        )

    async def interrupt(self, is_running: Callable[[], bool]) -> None:
        """End the running command. The agent counts as working until its children have exited too."""
        is_current = is_running() and self._is_running()
        process = (self._inherited or (self._running and process_of(self._running.pid))) if is_current else None
        if not process:
            raise SteeringError("turn-over", "its command has already exited")
        self._is_ending = True
        try:
            await end_process(process)
        finally:
            self._is_ending = False

    def _is_running(self) -> bool:
        if self._is_ending:
            return True
        if self._inherited is not None and not self._inherited.is_alive:
            self._inherited = None
        return self._inherited is not None or (self._running is not None and self._running.poll() is None)

    def _start(self, source: IO[bytes], short_id: str) -> subprocess.Popen[bytes]:
        """Start the command or raise `OSError`. The output file has mode 0600 because it may contain message text."""
        output = open_output(self._output) if self._output is not None else os.open(os.devnull, os.O_WRONLY)
        try:
            self._output_start, self._unfetched = os.fstat(output).st_size, short_id
            child = subprocess.Popen(
                self._argv,
                stdin=source,
                stdout=output,
                stderr=output,
                cwd=self._cwd,
                env={**self._env, "FLEETTRIO_MSG_ID": short_id},
                start_new_session=True,
            )
        finally:
            os.close(output)
        self._running = child
        self._runs += 1
        if self._pid_file:
            with contextlib.suppress(OSError):  # the command has started, so the delivery must not fail
                self._pid_file.write_bytes(msgspec.json.encode(process_of(child.pid)))
        threading.Thread(target=self._watch, args=(child,), name=f"wait-{child.pid}", daemon=True).start()
        return child

    def _watch(self, child: subprocess.Popen[bytes]) -> None:
        """Reap the child, limiting the size of its output file until it exits. Runs in a thread."""
        while child.poll() is None:
            if self._output is not None:
                self._output_start = max(0, self._output_start - _limit_output(self._output))
            time.sleep(WATCH_S)

    async def _wait_until_read(self, child: subprocess.Popen[bytes], source: int, size: int) -> Delivery:
        """Wait until the child has read its input, which shows in the file offset that both processes share."""
        backoff = Backoff(POLL_S)
        with trio.move_on_after(self._read_bound_s):
            while True:
                status = child.poll()
                if os.lseek(source, 0, os.SEEK_CUR) >= size or status == 0 or self._unfetched is None:
                    return Delivery(DeliveryOutcome.SUBMITTED, f"process {child.pid}", saw_work=True)
                if status is not None:
                    return Delivery.unconfirmed(f"the command exited with code {status} without reading its input")
                await backoff.pause()
        return Delivery.unconfirmed(f"the command did not read the message within {self._read_bound_s:g} s")


def _split_assignments(argv: Sequence[str]) -> tuple[tuple[str, ...], dict[str, str]]:
    """Split `env NAME=value COMMAND`, the stored form of a profile's command, so that no value shows in `ps`."""
    pairs = list(itertools.takewhile(lambda word: "=" in word and word.partition("=")[0].isidentifier(), argv[1:]))
    command = tuple(argv[1 + len(pairs) :])
    if argv[0] != "env" or not pairs or not command or "=" in command[0]:
        return tuple(argv), {}
    return command, dict(pair.split("=", 1) for pair in pairs)


def _read_pid_file(path: Path) -> Process | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=Process)
    except (OSError, msgspec.DecodeError):
        return None


def open_output(path: Path) -> int:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    _limit_output(path)
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)


def _limit_output(path: Path) -> int:
    """Keep only the end of the file if it is too large, and return how many bytes went. Writers use append mode."""
    try:
        if (size := path.stat().st_size) <= OUTPUT_LIMIT:
            return 0
        tail = read_tail(path, min(TAIL_BYTES, OUTPUT_LIMIT // 2))
        with open(os.open(path, os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC), "wb", buffering=0) as file:
            file.truncate(len(tail))
            file.write(tail)
    except OSError:
        # A deleted output file or a disk error is no reason to disturb the command.
        return 0
    return size - len(tail)
