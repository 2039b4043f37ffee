"""A long-running child process that reads from a named pipe, writes to a file and survives daemon restarts.

Invariants:

1. The child holds its input pipe open for both reading and writing, so it sees no end of file when the daemon exits.
   Its output goes to a file, so it never blocks on a reader and nothing is lost while no daemon runs.
2. The child is identified by pid and start time. Another process with the same pid is never mistaken for it.
3. Input lines are written completely. After a partial write the child is terminated, because the next line would be
   appended to the fragment.
4. Output is bounded. The file is truncated between turns, and excessive output within a turn terminates the child.
   Standard error is cut to its end at any time. Both limits need a running daemon.
5. The next daemon reads the output again from the start of the first turn whose end was not committed. Until that
   commit, no message is written and no output is deleted.
6. The next daemon knows whether a message was written. The last part of its line is one atomic write, which also sets
   the pipe's modification time. That time is zeroed beforehand.
7. The child cannot be made to repeat a failed write, so disk space is reserved ahead of its output.
"""

import array
import contextlib
import errno
import fcntl
import os
import select
import subprocess
import termios
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import msgspec
import trio

from fleettrio._util.files import read_tail
from fleettrio._util.observe import failpoint
from fleettrio._util.systemd import scope_prefix
from fleettrio.identity.private_files import make_private_folder
from fleettrio.ids import MsgId
from fleettrio.panes.processes import Process, end_process, process_of
from fleettrio.transports.durable_files import reserve_space, save_record
from fleettrio.transports.process import ERASED_MARK, TAIL_BYTES, erase_output, limit_output, open_output
from fleettrio.transports.text.stream_dialects import SKIPPED

MAX_LINE_BYTES, _END_BYTES = 8 * 1024 * 1024, 64 * 1024
"""A longer output line loses all but its ends. The largest body fits, however it is escaped."""
TRUNCATE_ABOVE_BYTES, MAX_OUTPUT_BYTES = 4 * 1024 * 1024, 64 * 1024 * 1024
"""The output size above which the file is truncated between turns, and the unread size that raises `OutputOverflow`."""
MAX_FILE_BYTES = 1024 * 1024 * 1024
"""The output size that raises `OutputOverflow` even if all was read. A turn's output must stay until it has ended."""
LIMIT_ERRORS_S = 1.0
"""The minimum interval between two checks of the size of standard error, apart from those after a turn."""
MAX_READ_BYTES, _CHUNK_BYTES = 4 * 1024 * 1024, 256 * 1024
"""Bytes read per call of `lines`, which blocks the event loop, and per system call."""
MAX_READ_LINES = 2_000
"""Lines per call of `lines`. The caller parses each, so short lines cost far more than their size suggests."""
RESERVED_BYTES = 2 * 1024 * 1024
"""The disk space reserved for further output. It is renewed after each `_CHUNK_BYTES`."""
MAX_NOTE, _MAX_MESSAGES = 100, 64
"""Limits that keep the state within `durable_files.RECORD_BYTES`."""
_HEAD, _TAIL = "head", "tail"


class _Position(msgspec.Struct, kw_only=True):
    """Where the next daemon starts to read the output, and the turn that is running there."""

    read: int = 0
    in_turn: bool = False
    messages: tuple[MsgId, ...] = ()
    part: str = ""
    """The part of the turn's line that was written last, if the line is too long for one atomic write."""


class _State(_Position, kw_only=True):
    pid: int
    started: int
    note: str = ""


class OutputOverflow(Exception):
    """The child wrote more than `MAX_OUTPUT_BYTES` of unread output, or `MAX_FILE_BYTES`, in one turn."""


class ChildProcess:
    """Runs `argv` (without a shell) in `cwd` with exactly `env`, keeping its pipe, output and state in `folder`."""

    def __init__(self, argv: Sequence[str], *, env: Mapping[str, str], cwd: str, folder: Path) -> None:
        self._argv, self._env, self._cwd = tuple(argv), dict(env), cwd or None
        self._folder = folder
        self._pipe, self._output, self._state_file = folder / "in", folder / "out", folder / "process.json"
        self._partial_line = b""
        self.in_turn = False
        """Whether a turn is running, as far as the output has been read."""
        self.turn_end: int | None = None
        """The position in the output at which the latest turn ended, until that is committed."""
        self.inherited: tuple[MsgId, ...] = ()
        """The messages that an earlier daemon wrote for the running turn."""
        self.has_fragment = False
        """Whether an earlier daemon wrote only a part of a line. The child must then be terminated."""
        self.has_unread_output = False
        """Whether the last call of `lines` stopped before the end of the output."""
        self.note = ""
        """What the caller has saved about this process."""
        self._process: Process | None = None
        self._offset = self._line_end = 0
        """Number of output bytes read so far, and the end of the latest line that was returned."""
        self._saved = _Position()
        self._reserve_at = self._error_bytes = 0
        self._limit_errors_at = 0.0
        self._load_state()

    @property
    def is_alive(self) -> bool:
        return self._process is not None and self._process.is_alive

    @property
    def output_file(self) -> Path:
        return self._output

    @property
    def generation(self) -> str:
        return f"{self._process.pid}/{self._process.started}" if self._process else ""

    def start(self, **variables: str) -> None:
        """Start a new process with these additional `variables`. Raises `OSError`.

        It blocks, also while it asks systemd for a scope, so that no other task can start a second process.
        """
        make_private_folder(self._folder)
        for file in (self._pipe, self._output):
            file.unlink(missing_ok=True)
        os.mkfifo(self._pipe, 0o600)
        with contextlib.ExitStack() as files:
            source = _closing(files, os.open(self._pipe, os.O_RDWR | os.O_CLOEXEC))
            output = _closing(files, open_output(self._output))
            errors = _closing(files, open_output(self._folder / "err"))
            child = subprocess.Popen(
                [*scope_prefix(self._env), *self._argv],
                stdin=source,
                stdout=output,
                stderr=errors,
                cwd=self._cwd,
                env=self._env | variables,
                start_new_session=True,
            )
        threading.Thread(target=child.wait, name=f"wait-{child.pid}", daemon=True).start()
        self._process = process_of(child.pid)
        self.note, self.has_fragment = "", False
        self._rewind()

    def _rewind(self) -> None:
        self._partial_line, self._offset, self._line_end, self._reserve_at = b"", 0, 0, 0
        self._save(_Position())

    def begin_turn(self, messages: tuple[MsgId, ...], line: bytes) -> None:
        """Record that `line` is about to start a turn. If that raises `OSError`, the child remains idle."""
        assert self.turn_end is None
        self._keep_space()
        os.utime(self._pipe, ns=(0, 0))
        part = _HEAD if len(line) > select.PIPE_BUF else ""
        self._save(_Position(read=self._line_end, in_turn=True, messages=messages[:_MAX_MESSAGES], part=part))
        self.in_turn = True

    def end_turn(self) -> None:
        """Note that the turn has ended with the latest line."""
        self.in_turn, self.turn_end = False, self._line_end

    def commit(self, turn_end: int) -> None:
        """Make the next daemon skip the output up to a former `turn_end`. It counts even if that raises `OSError`."""
        if turn_end == self.turn_end:
            self.turn_end = None
        self._saved = _Position(read=turn_end)
        self._save(self._saved)
        errors = self._folder / "err"
        if (size := os.stat(errors).st_size) != self._error_bytes:
            self._error_bytes = size
            os.close(open_output(errors))  # limits its size and reserves space

    def save_note(self, note: str) -> None:
        """Keep `note` for as long as this process runs. It is set even if that raises `OSError`."""
        self.note = note[:MAX_NOTE]
        self._save(self._saved)

    def _save(self, position: _Position) -> None:
        """Persist the child's state for the next daemon. Raises `OSError`."""
        process = self._process or Process(0, 0)
        state = _State(pid=process.pid, started=process.started, note=self.note, **msgspec.structs.asdict(position))
        save_record(self._state_file, msgspec.json.encode(state))
        self._saved = position

    def _keep_space(self) -> None:
        if self._offset >= self._reserve_at:
            with contextlib.suppress(OSError), open(self._output, "r+b", buffering=0) as output:
                if reserve_space(output.fileno(), RESERVED_BYTES):
                    self._reserve_at = self._offset + _CHUNK_BYTES

    async def write_line(self, line: bytes) -> None:
        """Write `line` to the child's input. Raises `OSError`.

        If an error or cancellation leaves the line partly written, the child is terminated.
        """
        pipe = os.open(self._pipe, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        remaining = memoryview(line)
        try:
            while remaining:
                if self._saved.part == _HEAD and len(remaining) <= select.PIPE_BUF:
                    failpoint("R5-head-written")
                    os.utime(pipe, ns=(0, 0))
                    self._save(msgspec.structs.replace(self._saved, part=_TAIL))
                try:
                    size = len(remaining) - select.PIPE_BUF if self._saved.part == _HEAD else len(remaining)
                    remaining = remaining[os.write(pipe, remaining[:size]) :]
                except BlockingIOError:
                    await trio.lowlevel.wait_writable(pipe)
            failpoint("R5-line-written")
            os.utime(pipe)  # for file systems that ignore writes to a pipe
        finally:
            os.close(pipe)
            if 0 < len(remaining) < len(line):
                with trio.CancelScope(shield=True):
                    await self.end()

    def has_read_input(self) -> bool:
        """Return whether the child has read everything that was written to its input."""
        try:
            pipe = os.open(self._pipe, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError as error:
            if error.errno in (errno.ENXIO, errno.ENOENT):
                return False  # the pipe has no reader any more
            raise
        with contextlib.ExitStack() as files:
            _closing(files, pipe)
            # macOS counts the unread bytes only at a reading end.
            reader = _closing(files, os.open(self._pipe, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC))
            unread = array.array("i", [0])
            fcntl.ioctl(reader, termios.FIONREAD, unread)
            return unread[0] == 0

    def lines(self) -> Iterator[bytes]:
        """Yield new output lines, up to `MAX_READ_BYTES` and `MAX_READ_LINES` per call. Raises `OutputOverflow`."""
        self.has_unread_output, lines_left = False, MAX_READ_LINES
        if (now := time.monotonic()) >= self._limit_errors_at:
            self._limit_errors_at = now + LIMIT_ERRORS_S
            limit_output(self._folder / "err")
        with contextlib.suppress(FileNotFoundError), open(self._output, "rb") as output:
            if self._output.stat().st_size > min(self._offset + MAX_OUTPUT_BYTES, MAX_FILE_BYTES):
                raise OutputOverflow
            output.seek(self._offset)
            for _ in range(MAX_READ_BYTES // _CHUNK_BYTES):
                if not lines_left or not (chunk := output.read(_CHUNK_BYTES)):
                    break
                line_end = self._offset - len(self._partial_line)  # where its start would be without `SKIPPED`
                self._offset += len(chunk)
                *complete, self._partial_line = (self._partial_line + chunk).split(b"\n", lines_left)
                lines_left -= len(complete)
                if not lines_left:  # leave the rest of the chunk to the next call
                    self._offset = output.seek(self._offset - len(self._partial_line))
                    self._partial_line = b""
                elif len(self._partial_line) > MAX_LINE_BYTES:
                    self._partial_line = self._partial_line[:_END_BYTES] + SKIPPED + self._partial_line[-_END_BYTES:]
                for line in complete:
                    self._line_end = line_end = line_end + len(line) + 1
                    yield line
            self.has_unread_output = bool(output.read(1))
            is_read = not self._partial_line and not self.has_unread_output
            if self.in_turn:
                self._keep_space()
            elif is_read and self.turn_end is None and self._offset > TRUNCATE_ABOVE_BYTES:
                os.truncate(self._output, 0)
                self._rewind()

    def tails(self) -> tuple[list[bytes], bytes]:
        """Return the last whole lines of the child's output, and the end of its standard error. Blocks."""
        output = read_tail(self._output, _CHUNK_BYTES)
        return output.splitlines()[len(output) == _CHUNK_BYTES :], read_tail(self._folder / "err", TAIL_BYTES)

    def erase_output(self) -> bool:
        """Overwrite the output of the committed turns, and return whether there is no other. Raises `OSError`.

        The file keeps its size, because readers know positions in it.
        """
        erase_output(self._folder / "err")
        with contextlib.suppress(FileNotFoundError), open(self._output, "r+b") as output:
            size = os.fstat(output.fileno()).st_size
            end = self._saved.read if self._saved.read <= size else 0
            mark = ERASED_MARK if end > len(ERASED_MARK) else b""
            while (left := end - len(mark) - output.tell()) > 0:
                output.write(b"\n" * min(left, _CHUNK_BYTES))
            output.write(mark)
            return end == size and not self.in_turn
        return True

    async def end(self) -> None:
        """Terminate the child and its session with `panes.processes.end_process`. If cancelled, it may keep running."""
        process, self._process = self._process, None
        if process is not None:
            await end_process(process)

    def remove_files(self) -> None:
        """Delete the child's files, unless another instance has since started a new process in the same directory."""
        if ChildProcess(self._argv, env={}, cwd="", folder=self._folder).is_alive:
            return
        for file in (self._pipe, self._output, self._state_file, self._folder / "err"):
            file.unlink(missing_ok=True)
        with contextlib.suppress(OSError):
            self._folder.rmdir()

    def _load_state(self) -> None:
        """Restore the process identity, turn state and output offset that a previous daemon saved."""
        try:
            state = msgspec.json.decode(self._state_file.read_bytes(), type=_State)
        except OSError, msgspec.DecodeError:
            return
        self._process = Process(state.pid, state.started) if state.pid > 1 else None
        self._saved = _Position(read=state.read, in_turn=state.in_turn, messages=state.messages, part=state.part)
        self.in_turn, self.note = state.in_turn, state.note
        with contextlib.suppress(OSError):
            if state.read <= self._output.stat().st_size:  # or it was truncated just before a crash
                self._offset = self._line_end = state.read
            if state.in_turn and state.part != _HEAD and self._pipe.stat().st_mtime_ns:
                self.inherited = state.messages
            elif state.in_turn:
                self.in_turn = self.has_fragment = bool(state.part)


def _closing(files: contextlib.ExitStack, fd: int) -> int:
    files.callback(os.close, fd)
    return fd
