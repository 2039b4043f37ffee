"""Run set-up and checks, which execute what agents wrote: without a token, a terminal or input, and to their end."""

from __future__ import annotations

import contextlib
import os
import selectors
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from fleettrio._util.environment import agent_path, inheritable, without_secrets
from fleettrio._util.process_trees import end_tree, tree_mark
from fleettrio.errors import FleetTrioError

__all__ = ("Result", "Wrapper", "end_commands", "run_command")

_SHELL = ("/bin/sh", "-c")
_MAX_OUTPUT = 16 * 1024
_CUT = "[earlier output was cut]\n"
_PIPE_BYTES = 2**20
_POLL_S = 0.25


class Wrapper(msgspec.Struct, frozen=True):
    """The command that runs a line of the shell, and the variables that it adds."""

    argv: tuple[str, ...] = _SHELL
    env: dict[str, str] = {}


class Result(msgspec.Struct):
    """How a command ended."""

    code: int | None
    """None if it timed out, was cancelled or could not start."""
    output: str
    """The end of its output and errors."""


def run_command(line: str, cwd: Path, wrapper: Wrapper, limit_s: float, is_cancelled: Callable[[], bool]) -> Result:
    """Run a line of the shell, and end all of its processes. Only one at a time may run in `cwd`."""
    env = inheritable(without_secrets(os.environ)) | wrapper.env
    try:
        process = subprocess.Popen(
            [*wrapper.argv, line],
            cwd=cwd,
            env=env | agent_path(env) | tree_mark(_tree(cwd)),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            bufsize=0,
            start_new_session=True,
        )
    except (FileNotFoundError, NotADirectoryError, PermissionError, ValueError) as error:
        return Result(None, f"[cannot start the command: {error}]")
    with process:
        try:
            return _watch(process, limit_s, is_cancelled)
        finally:
            try:
                end_commands(cwd)
            finally:
                with contextlib.suppress(ProcessLookupError, PermissionError):  # `env -i` drops the tree's mark
                    os.killpg(process.pid, signal.SIGKILL)


def end_commands(cwd: Path) -> None:
    """End what `run_command` has started in `cwd`, even for an earlier runner."""
    if not end_tree(_tree(cwd)):
        raise FleetTrioError(f"cannot end the processes that a command started in {cwd}", hint="end them by hand")


def _tree(cwd: Path) -> str:
    return f"command {cwd}"


def _watch(process: subprocess.Popen[bytes], limit_s: float, is_cancelled: Callable[[], bool]) -> Result:
    """Wait for the shell itself, because a server that it has started may keep the pipe open."""
    assert process.stdout is not None
    output = b""
    note = ""
    code = None
    started = asked_at = time.monotonic()
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        while code is None and not note:
            now = time.monotonic()
            code = process.poll()
            if selector.select(_POLL_S if code is None else 0):
                chunk = process.stdout.read(_PIPE_BYTES)
                output = (output + chunk)[-_MAX_OUTPUT - 1 :]
                if not chunk:
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        code = process.wait(_POLL_S)
            if code is None and now - started >= limit_s:
                note = f"\n[the command was stopped after {limit_s:g} s]"
            elif code is None and now - asked_at >= _POLL_S:
                asked_at = now
                note = "\n[the command was cancelled]" if is_cancelled() else ""
    output = (output.decode(errors="replace") + note).encode()
    if len(output) > _MAX_OUTPUT:
        output = _CUT.encode() + output[len(_CUT) - _MAX_OUTPUT :]
    return Result(code, output.decode(errors="ignore"))
