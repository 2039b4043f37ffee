"""Run set-up and checks, which execute what agents wrote: without a token, a terminal or input, and to their end."""

import contextlib
import os
import selectors
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from fleettrio._util.environment import agent_path, inheritable, without_secrets
from fleettrio._util.output_tail import OutputTail
from fleettrio._util.process_trees import end_tree, stamper, tree_mark
from fleettrio._util.processes import status_of
from fleettrio.errors import FleetTrioError

_SHELL = ("/bin/sh", "-c")
MAX_OUTPUT = 16 * 1024
_PIPE_BYTES = 2**20
_POLL_S = 0.25

_shells: dict[Path, list[subprocess.Popen[bytes]]] = {}
"""The shells whose process groups have yet to be ended. Without a stamp, nothing else finds a child of `env -i`."""


class Wrapper(msgspec.Struct, frozen=True):
    """The command that runs a line of the shell, the variables that it adds, and the function that starts it."""

    argv: tuple[str, ...] = _SHELL
    env: dict[str, str] = {}
    start: Callable[..., subprocess.Popen[bytes]] = subprocess.Popen


class Result(msgspec.Struct):
    """How a command ended."""

    code: int | None
    """None if it timed out, was cancelled or could not start."""
    output: str
    """The end of its output and errors, without escape sequences."""


def run_command(
    line: str,
    cwd: Path,
    wrapper: Wrapper,
    limit_s: float,
    is_cancelled: Callable[[], bool],
    *,
    keep: bool = False,
    max_output: int = MAX_OUTPUT,
) -> Result:
    """Run a line of the shell, and then call `end_commands`. Only one at a time may run in `cwd`.

    With `keep`, nothing is ended if the shell exits by itself. Later output of what it leaves running is discarded.
    """
    env = inheritable(without_secrets(os.environ)) | wrapper.env
    env |= agent_path(env) | unshared_daemons(env) | tree_mark(_tree(cwd))
    try:
        shell = wrapper.start(
            [*wrapper.argv, line],
            cwd=cwd,
            env=env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            bufsize=0,
            start_new_session=True,
            preexec_fn=stamper(env),  # it takes no lock
        )
    except (FileNotFoundError, NotADirectoryError, PermissionError, ValueError) as error:
        return Result(None, f"[cannot start the command: {error}]")
    _shells.setdefault(cwd, []).append(shell)
    result = None
    try:
        result = _watch(shell, OutputTail(max_output), limit_s, is_cancelled)
    finally:
        threading.Thread(target=_discard_output, args=(shell,), daemon=True).start()
        if not keep or result is None or result.code is None:
            end_commands(cwd)
    return result


def end_commands(*cwds: Path) -> None:
    """End what `run_command` has started in these folders, even for an earlier runner."""
    has_ended = end_tree(*map(_tree, cwds))
    for shell in (shell for cwd in cwds for shell in _shells.pop(cwd, ())):
        if shell.returncode is None or status_of(shell.pid) is None:  # or else another process has its pid
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(shell.pid, signal.SIGKILL)
    if not has_ended:
        where = " or ".join(map(str, cwds))
        raise FleetTrioError(f"cannot end the processes that a command started in {where}", hint="end them by hand")


def unshared_daemons(env: Mapping[str, str]) -> dict[str, str]:
    """Return the change to `env` that keeps a build from using a daemon which ends with another checkout's tree."""
    return {"GRADLE_OPTS": f"{env.get('GRADLE_OPTS', '')} -Dorg.gradle.daemon=false".lstrip()}


def _tree(cwd: Path) -> str:
    return f"command {cwd}"


def _watch(
    shell: subprocess.Popen[bytes], output: OutputTail, limit_s: float, is_cancelled: Callable[[], bool]
) -> Result:
    """Wait for the shell itself, because a server that it has started may keep the pipe open."""
    assert shell.stdout is not None
    started = time.monotonic()
    asked_at = started
    exited, running = os.pipe()
    threading.Thread(target=_close_at_exit, args=(shell, running), daemon=True).start()
    with open(exited, "rb", buffering=0), selectors.DefaultSelector() as selector:
        selector.register(exited, selectors.EVENT_READ)
        selector.register(shell.stdout, selectors.EVENT_READ)
        while True:
            code = shell.returncode  # before the last read, so that no output is lost
            if any(key.fileobj is shell.stdout for key, _ in selector.select(_POLL_S)):
                output.add(chunk := shell.stdout.read(_PIPE_BYTES))
                if not chunk:
                    selector.unregister(shell.stdout)
            now = time.monotonic()
            if code is not None:
                return Result(code, output.text())
            if now - started >= limit_s:
                return Result(None, output.text(f"\n[the command was stopped after {limit_s:g} s]"))
            if now - asked_at >= _POLL_S:
                asked_at = now
                if is_cancelled():
                    return Result(None, output.text("\n[the command was cancelled]"))


def _close_at_exit(shell: subprocess.Popen[bytes], descriptor: int) -> None:
    shell.wait()
    os.close(descriptor)


def _discard_output(shell: subprocess.Popen[bytes]) -> None:
    """Read until the last writer has gone, so that none blocks or gets SIGPIPE."""
    assert shell.stdout is not None
    with shell.stdout:
        while shell.stdout.read(MAX_OUTPUT):
            pass
