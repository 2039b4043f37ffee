"""A transport that runs a command for each message, with the framed text on its standard input.

1. Only one command runs at a time. Meanwhile the agent is working and nothing is delivered, regardless of `when`.
2. The text is written to an anonymous file before the command starts, so a daemon crash cannot truncate it.
3. The command runs in its own session with its output in a file, so neither the daemon's exit nor a terminal affects
   it. A thread reaps it, which avoids zombies without needing a task. The next daemon finds it by a pid file.
4. The outcome is `submitted` once the command has read the message, fetched it by its id or exited with code 0. If it
   started but did none of these, the outcome is `unconfirmed`.
5. An interrupt ends the command and every process in its session.
6. Each run is a turn, which fails unless the command is seen to exit with 0. A later daemon cannot see the code, so
   it reports that the session has ended. The cause of a failure has the end of the command's standard error.
"""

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

from fleettrio._util.backoff import Backoff
from fleettrio._util.environment import inheritable, without_secrets
from fleettrio._util.files import read_tail
from fleettrio._util.observe import failpoint
from fleettrio._util.process_trees import stamper
from fleettrio._util.processes import environment_of
from fleettrio.errors import ConfigError
from fleettrio.ids import MsgId
from fleettrio.panes.processes import Process, end_process, process_of
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text, Turn
from fleettrio.transports.durable_files import reserve_space, save_record
from fleettrio.transports.steering import SteeringError
from fleettrio.transports.text.sanitise import error_line

READ_BOUND_S = 10.0
"""How long a command may take to read its message before the delivery is unconfirmed."""
POLL_S = 0.02
WATCH_S = 0.25
OUTPUT_LIMIT = 4 * 1024 * 1024
"""Size in bytes above which the output file is cut down to its last `TAIL_BYTES`."""
TAIL_BYTES = 64 * 1024
ERASED_MARK = b"[fleettrio: earlier output was erased]\n"
CUT_MARK = b"[fleettrio: earlier output was cut]\n"
RESERVED_BYTES = 256 * 1024
"""The disk space reserved for further output, so that a full disk does not make a program fail."""
_QUOTED_BYTES = 500
_ID_VARIABLE = "FLEETTRIO_MSG_ID"


class _Run(msgspec.Struct):
    """The pid file. It is written before the command starts, again with its process, and again if it fails."""

    pid: int = 0
    started: int = 0
    short_id: str = ""
    messages: tuple[MsgId, ...] = ()
    code: int | None = None


def find_program(program: str, cwd: str, path: str | None) -> str | None:
    """Locate `program` as if it were started in `cwd` with PATH set to `path`. Return None if it cannot be run."""
    return shutil.which(os.path.join(cwd, program) if os.sep in program else program, path=path)


class ProcessTransport:
    """Runs `argv` (without a shell) in `cwd` with exactly `env`, which defaults to this process's environment.

    Output is appended to the file `output`, or discarded if that is None. The latest run's standard error is kept
    beside it. `FLEETTRIO_MSG_ID` is set to the message's short id, and `FLEETTRIO_SENDER` to its sender's address.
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
        self._output, self._errors = output, output and output.with_suffix(".err")
        self._read_bound_s = read_bound_s
        self._running: subprocess.Popen[bytes] | None = None
        self._runs = 0
        self._messages: tuple[MsgId, ...] = ()
        self._is_ending = False
        self._unfetched: str | None = None
        """The short id of the latest message, until the command fetches it."""
        self._output_start = 0
        """Where the output of the latest run starts in the file."""
        self._pid_file = output and output.with_suffix(".pid")
        run = _read_pid_file(self._pid_file) if self._pid_file else None
        self._run = run or _Run()
        self._inherited = run and (Process(run.pid, run.started) if run.pid else self._find(run))
        """The command that an earlier daemon started last, until its end is noticed."""
        self._received = run.messages if run and self._inherited else ()
        self._unread: tuple[int, tuple[MsgId, ...]] | None = None
        """The input and the messages of a running command that was too slow to read them."""
        self._is_in_turn = self._inherited is not None
        self._is_read = self._is_interrupted = False
        self._finished: list[Turn] = []

    def _find(self, run: _Run) -> Process | None:
        """Find and record the process of a run whose daemon was killed before it could do so."""
        import psutil  # slow to import

        expected = {_ID_VARIABLE: run.short_id, "FLEETTRIO_TOKEN": self._env.get("FLEETTRIO_TOKEN")}
        for pid in psutil.pids():
            with contextlib.suppress(OSError):
                if os.getsid(pid) == pid and [*map(environment_of(pid).get, expected)] == [*expected.values()]:
                    return self._record(pid, run)
        return None

    async def state(self) -> AgentState:
        """Return `WORKING` while a command is running, and `IDLE` otherwise."""
        if self._running is None or self._running.returncode is not None:
            self._limit_files()  # an earlier daemon's command, or a process that a command left behind, may be writing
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
        with contextlib.ExitStack() as files:
            try:
                source = files.enter_context(tempfile.TemporaryFile(prefix="fleettrio-", buffering=0))
                unwritten = memoryview(text.framed.encode())
                while unwritten:
                    unwritten = unwritten[source.write(unwritten) :]
                source.seek(0)
                child = self._start(source, text)
            except OSError as error:
                return Delivery.nothing(f"{self._argv[0]} could not be started: {error.strerror}")
            with trio.move_on_after(self._read_bound_s):
                return await self._wait_until_read(child, source.fileno())
            self._unread = os.dup(source.fileno()), text.ids
        return Delivery.unconfirmed(f"the command did not read the message within {self._read_bound_s:g} s")

    @property
    def messages(self) -> tuple[MsgId, ...]:
        """The messages for which the command was last started, whether or not it has read them."""
        return self._messages

    def received(self) -> tuple[MsgId, ...]:
        received, self._received = self._received, ()
        return received

    def turns_over(self) -> list[Turn]:
        finished, self._finished = self._finished, []
        return finished

    def commit_turns(self) -> None:
        """Do nothing: the pid file describes the latest run until the next one starts."""

    def on_fetched(self, short_id: str) -> None:
        """Record that the agent has fetched a message from the daemon, instead of reading its input."""
        if short_id == self._unfetched:
            self._unfetched = None

    async def close(self) -> None:
        """Leave a running command to finish."""
        if self._unread:
            os.close(self._unread[0])
            self._unread = None

    async def output(self, lines: int) -> str:
        """Return the end of the latest run's output, followed by the end of its standard error."""
        output, errors = await trio.to_thread.run_sync(self._tails)
        if output and errors:
            last_errors = errors.splitlines()[-(lines // 2 + 1) :]
            output = b"\n".join((output.removesuffix(b"\n"), b"[standard error]", *last_errors))
        return (output or errors).decode("utf-8", "replace")

    def output_files(self) -> list[Path]:
        return [file for file in (self._output, self._errors) if file]

    def _tails(self) -> tuple[bytes, bytes]:
        if self._output is None or self._errors is None:
            return b"", b""
        try:
            size = self._output.stat().st_size - self._output_start
        except OSError:
            size = 0
        return read_tail(self._output, max(0, min(size, TAIL_BYTES))), read_tail(self._errors, TAIL_BYTES)

    def _last_errors(self) -> str:
        """Return the end of the latest run's standard error, as the last part of a cause."""
        tail = read_tail(self._errors, _QUOTED_BYTES + 1) if self._errors else b""
        text = error_line(tail[-_QUOTED_BYTES:], 2 * _QUOTED_BYTES)
        return text and f": {'…' if len(tail) > _QUOTED_BYTES else ''}{text}"

    async def interrupt(self, is_running: Callable[[], bool]) -> None:
        """End the running command. The agent counts as working until its children have exited too."""
        is_current = is_running() and self._is_running()
        process = (self._inherited or (self._running and process_of(self._running.pid))) if is_current else None
        if not process:
            raise SteeringError("turn-over", "its command has already exited")
        self._is_ending = self._is_interrupted = True
        try:
            await end_process(process)
        finally:
            self._is_ending = False

    def _is_running(self) -> bool:
        """Return whether a command is running, and note what it has done since the previous call."""
        if self._is_ending or not self._is_in_turn:
            return self._is_ending
        code = self._running.poll() if self._running else self._run.code
        is_running = self._inherited.is_alive if self._inherited else code is None
        if self._unread and ((has_read := self._has_read(self._unread[0], code)) or not is_running):
            (source, messages), self._unread = self._unread, None
            self._received, self._is_read = messages if has_read else (), has_read
            os.close(source)
        if not is_running:
            if code and self._running:
                messages = self._run.messages if self._is_read else ()
                with contextlib.suppress(OSError):
                    self._save(msgspec.structs.replace(self._run, messages=messages, code=code))
            self._finished.append(Turn(None, "interrupt") if self._is_interrupted else self._turn_of(code))
            self._inherited, self._is_in_turn, self._is_interrupted = None, False, False
        return is_running

    def _turn_of(self, code: int | None) -> Turn:
        if code is None:
            return Turn(None, "session")
        return Turn(None, "error", f"the command {_ending(code)}{self._last_errors()}") if code else Turn(None, "done")

    def _start(self, source: IO[bytes], text: Text) -> subprocess.Popen[bytes]:
        """Start the command or raise `OSError`. The output files have mode 0600 because they may hold message text."""
        with contextlib.ExitStack() as files:
            if self._errors and read_tail(self._errors, 1):
                self._errors.unlink()
            output, errors = (
                files.enter_context(open(open_output(path) if path else os.devnull, "ab", buffering=0)).fileno()
                for path in (self._output, self._errors)
            )
            self._output_start, self._unfetched = os.fstat(output).st_size, text.short_id
            self._save(run := _Run(short_id=text.short_id, messages=text.ids))
            child = subprocess.Popen(
                self._argv,
                stdin=source,
                stdout=output,
                stderr=errors,
                cwd=self._cwd,
                env={**self._env, _ID_VARIABLE: text.short_id, "FLEETTRIO_SENDER": text.sender},
                start_new_session=True,
                preexec_fn=stamper(self._env),  # noqa: PLW1509 - it takes no lock
            )
        failpoint("R5-command-started")
        self._running, self._is_in_turn, self._is_read = child, True, False
        self._runs, self._messages = self._runs + 1, text.ids
        self._record(child.pid, run)
        threading.Thread(target=self._watch, args=(child,), name=f"wait-{child.pid}", daemon=True).start()
        return child

    def _record(self, pid: int, run: _Run) -> Process:
        process = process_of(pid) or Process(pid, -1)  # one that has exited matches no start time
        with contextlib.suppress(OSError):  # the command has started, so the delivery must not fail
            self._save(msgspec.structs.replace(run, pid=pid, started=process.started))
        return process

    def _save(self, run: _Run) -> None:
        self._run = run
        if self._pid_file:
            save_record(self._pid_file, msgspec.json.encode(run))

    def _watch(self, child: subprocess.Popen[bytes]) -> None:
        """Reap the child, limiting the size of its output file until it exits. Runs in a thread."""
        while child.poll() is None:
            self._limit_files()
            time.sleep(WATCH_S)

    def _limit_files(self) -> None:
        if self._output and self._errors:
            self._output_start = max(0, self._output_start - limit_output(self._output))
            limit_output(self._errors)

    async def _wait_until_read(self, child: subprocess.Popen[bytes], source: int) -> Delivery:
        backoff = Backoff(POLL_S)
        while not self._has_read(source, code := child.poll()):
            if code is not None:
                return Delivery.unconfirmed(f"the command {_ending(code)} without reading its input")
            await backoff.pause()
        self._is_read = True
        return Delivery(DeliveryOutcome.SUBMITTED, f"process {child.pid}", saw_work=True)

    def _has_read(self, source: int, code: int | None) -> bool:
        """Return whether the command has its message. Reading shows in the file offset that both processes share."""
        return code == 0 or self._unfetched is None or os.lseek(source, 0, os.SEEK_CUR) >= os.fstat(source).st_size


def _ending(code: int) -> str:
    return f"exited with code {code}" if code >= 0 else f"was ended by signal {-code}"


def _split_assignments(argv: Sequence[str]) -> tuple[tuple[str, ...], dict[str, str]]:
    """Split `env NAME=value COMMAND`, the stored form of a profile's command, so that no value shows in `ps`."""
    pairs = list(itertools.takewhile(lambda word: "=" in word and word.partition("=")[0].isidentifier(), argv[1:]))
    command = tuple(argv[1 + len(pairs) :])
    if argv[0] != "env" or not pairs or not command or "=" in command[0]:
        return tuple(argv), {}
    return command, dict(pair.split("=", 1) for pair in pairs)


def _read_pid_file(path: Path) -> _Run | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=_Run)
    except OSError:
        return None
    except msgspec.DecodeError:  # a power failure has damaged the record, and ended its command
        return _Run(pid=os.getpid(), started=-1)  # no process has this start time


async def end_command(output: Path) -> None:
    """End the command of the agent with this output file, whether or not a transport is open for it."""
    run = _read_pid_file(output.with_suffix(".pid"))
    if run and run.pid and (process := Process(run.pid, run.started)).is_alive:
        await end_process(process)


def open_output(path: Path) -> int:
    """Open an output file for appending, after limiting its size and with space reserved."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    limit_output(path)
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    reserve_space(file, RESERVED_BYTES)
    return file


def erase_output(path: Path) -> None:
    """Replace the contents of an output file, if it has any, by a mark. Raises `OSError`."""
    with contextlib.suppress(FileNotFoundError):
        if path.stat().st_size:
            with open(open_output(path), "ab", buffering=0) as file:
                file.truncate(0)
                file.write(ERASED_MARK)
                reserve_space(file.fileno(), RESERVED_BYTES)


def limit_output(path: Path) -> int:
    """Cut a file that is too large to a mark and its end, and return how much it shrank. Writers use append mode."""
    try:
        if (size := path.stat().st_size) <= OUTPUT_LIMIT:
            return 0
        tail = CUT_MARK + read_tail(path, min(TAIL_BYTES, OUTPUT_LIMIT // 2) - len(CUT_MARK))
        with open(os.open(path, os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC), "wb", buffering=0) as file:
            file.truncate(len(tail))
            file.write(tail)
    except OSError:
        # A deleted output file or a disk error is no reason to disturb the command.
        return 0
    return size - len(tail)
