"""A long-running child process that reads from a named pipe, writes to a file and survives daemon restarts.

Invariants:

1. The child holds its input pipe open for both reading and writing, so it sees no end of file when the daemon exits.
   Its output goes to a file, so it never blocks on a reader and nothing is lost while no daemon runs.
2. The child is identified by pid and start time. Another process with the same pid is never mistaken for it.
3. Input lines are written completely. After a partial write the child is terminated, because the next line would be
   appended to the fragment.
4. Output is bounded. The file is truncated between turns, and excessive output within a turn terminates the child.
"""

from __future__ import annotations

import array
import contextlib
import errno
import fcntl
import json
import os
import subprocess
import termios
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import trio

from fleettrio._util.files import read_tail
from fleettrio._util.systemd import scope_prefix
from fleettrio.identity.private_files import make_private_folder
from fleettrio.panes.processes import Process, end_process, process_of
from fleettrio.transports.process import TAIL_BYTES, open_output
from fleettrio.transports.text.stream_dialects import SKIPPED

__all__ = ("MAX_NOTE", "ChildProcess", "OutputOverflow")

MAX_LINE_BYTES, _END_BYTES = 8 * 1024 * 1024, 64 * 1024
"""A longer output line loses all but its ends. The largest body fits, however it is escaped."""
TRUNCATE_ABOVE_BYTES, MAX_OUTPUT_BYTES = 4 * 1024 * 1024, 64 * 1024 * 1024
"""The output size above which the file is truncated between turns, and the unread size that raises `OutputOverflow`."""
MAX_READ_BYTES, _CHUNK_BYTES = 4 * 1024 * 1024, 256 * 1024
"""Bytes read per call of `lines`, which blocks the event loop, and per system call."""
MAX_READ_LINES = 2_000
"""Lines per call of `lines`. The caller parses each, so short lines cost far more than their size suggests."""


STATE_FILE_BYTES = 2_048
"""Fixed size of the state file, which holds four values and a note of up to `MAX_NOTE` characters."""
MAX_NOTE = 100


class OutputOverflow(Exception):
    """The child wrote more than `MAX_OUTPUT_BYTES` of unread output in one turn."""


class ChildProcess:
    """Runs `argv` (without a shell) in `cwd` with exactly `env`, keeping its pipe, output and state in `folder`."""

    def __init__(self, argv: Sequence[str], *, env: Mapping[str, str], cwd: str, folder: Path) -> None:
        self._argv, self._env, self._cwd = tuple(argv), dict(env), cwd or None
        self._folder = folder
        self._pipe, self._output, self._state_file = folder / "in", folder / "out", folder / "process.json"
        self._partial_line = b""
        self.in_turn = False
        """Whether the child was sent a message and has not finished the resulting turn."""
        self.has_unread_output = False
        """Whether the last call of `lines` stopped before the end of the output."""
        self.note = ""
        """What the caller has saved about this process."""
        self._process: Process | None = None
        self._offset = self._saved_offset = 0
        """Number of output bytes read so far, and where the next daemon starts to read."""
        self._load_state()

    @property
    def is_alive(self) -> bool:
        return self._process is not None and self._process.is_alive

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
        self._partial_line, self._offset, self.note = b"", 0, ""
        self._save_state(in_turn=False)

    def begin_turn(self) -> None:
        """Record that a turn is starting. If that raises `OSError`, the child remains idle."""
        try:
            self._save_state(in_turn=True)
        except OSError:
            self.in_turn = False
            raise

    def end_turn(self) -> None:
        """Record that the turn has ended. The child becomes idle even if that raises `OSError`."""
        self._save_state(in_turn=False)

    def save_note(self, note: str) -> None:
        """Keep `note` for as long as this process runs. It is set even if that raises `OSError`."""
        self.note = note[:MAX_NOTE]
        self._write_state()

    def _save_state(self, *, in_turn: bool) -> None:
        self.in_turn, self._saved_offset = in_turn, self._offset - len(self._partial_line)
        self._write_state()

    def _write_state(self) -> None:
        """Persist the child's state for the next daemon. Raises `OSError`.

        The file is overwritten by a single fixed-length write. That is atomic except on power loss, which the child
        does not survive either.
        """
        process = self._process or Process(0, 0)
        state = {
            "pid": process.pid,
            "started": process.started,
            "in_turn": self.in_turn,
            "read": self._saved_offset,
            "note": self.note,
        }
        file = os.open(self._state_file, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        try:
            os.write(file, json.dumps(state).encode().ljust(STATE_FILE_BYTES))
        finally:
            os.close(file)

    async def write_line(self, line: bytes) -> None:
        """Write `line` to the child's input. Raises `OSError`.

        If an error or cancellation leaves the line partly written, the child is terminated.
        """
        pipe = os.open(self._pipe, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        remaining = memoryview(line)
        try:
            while remaining:
                try:
                    remaining = remaining[os.write(pipe, remaining) :]
                except BlockingIOError:
                    await trio.lowlevel.wait_writable(pipe)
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
        try:
            unread = array.array("i", [0])
            fcntl.ioctl(pipe, termios.FIONREAD, unread)
            return unread[0] == 0
        finally:
            os.close(pipe)

    def lines(self) -> Iterator[bytes]:
        """Yield new output lines, up to `MAX_READ_BYTES` and `MAX_READ_LINES` per call. Raises `OutputOverflow`."""
        self.has_unread_output, lines_left = False, MAX_READ_LINES
        with contextlib.suppress(FileNotFoundError), open(self._output, "rb") as output:
            if self._output.stat().st_size - self._offset > MAX_OUTPUT_BYTES:
                raise OutputOverflow
            output.seek(self._offset)
            for _ in range(MAX_READ_BYTES // _CHUNK_BYTES):
                if not lines_left or not (chunk := output.read(_CHUNK_BYTES)):
                    break
                self._offset += len(chunk)
                *complete, self._partial_line = (self._partial_line + chunk).split(b"\n", lines_left)
                lines_left -= len(complete)
                if not lines_left:  # leave the rest of the chunk to the next call
                    self._offset = output.seek(self._offset - len(self._partial_line))
                    self._partial_line = b""
                elif len(self._partial_line) > MAX_LINE_BYTES:
                    self._partial_line = self._partial_line[:_END_BYTES] + SKIPPED + self._partial_line[-_END_BYTES:]
                yield from complete
            self.has_unread_output = bool(output.read(1))
            is_read = not self._partial_line and not self.has_unread_output
            if is_read and not self.in_turn and self._offset > TRUNCATE_ABOVE_BYTES:
                os.truncate(self._output, 0)
                self._offset = 0
                self._save_state(in_turn=False)

    def tails(self) -> tuple[list[bytes], bytes]:
        """Return the last whole lines of the child's output, and the end of its standard error. Blocks."""
        output = read_tail(self._output, _CHUNK_BYTES)
        return output.splitlines()[len(output) == _CHUNK_BYTES :], read_tail(self._folder / "err", TAIL_BYTES)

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
            state = json.loads(self._state_file.read_bytes())
            found = Process(int(state["pid"]), int(state["started"]))
            self.in_turn, self.note = bool(state["in_turn"]), str(state.get("note", ""))
            self._offset = self._saved_offset = int(state["read"])
        except (OSError, ValueError, KeyError, TypeError):
            return
        self._process = found if found.pid > 1 else None


def _closing(files: contextlib.ExitStack, fd: int) -> int:
    files.callback(os.close, fd)
    return fd
