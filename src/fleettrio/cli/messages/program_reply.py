"""`reply --exec`: run a program, and let its exit code decide between a reply and a failure."""

import contextlib
import math
import os
import select
import shlex
import sys
import time
from collections.abc import Callable

import click

from fleettrio._util.answers import omission
from fleettrio.cli.common.body import BODY_LIMIT
from fleettrio.cli.common.connect import connect
from fleettrio.cli.messages.sending import report, send_reply
from fleettrio.errors import FAILED

_QUOTED_BYTES = 400
"""Of each output stream. Both fit in the cause of a failure."""
_POLL_S = 0.1
_LATE_OUTPUT_S = 2.0
"""How long output is read after the program has exited, because a filter such as `tee` may still hold some."""
_STILL_OPEN = "the program has exited, but a process that it started still has its standard output and may write more"


def reply_with_output(message_id: str, command: str, key: str, *, as_json: bool) -> int:
    """Run `command` without a shell, on this process's standard input, and tell the message's sender the result."""
    try:
        argv = shlex.split(command)
    except ValueError as problem:
        raise click.UsageError(f"--exec: {problem}") from None
    if not argv:
        raise click.UsageError("--exec must name a program, for example --exec './review.sh --quiet'")
    if {"|", "||", "&&", ";", "<", ">"} & {*command.split()} & {*argv}:
        raise click.UsageError("--exec uses no shell; for a pipeline, use --exec \"bash -o pipefail -c 'A | B'\"")
    output, cause = _run(argv)
    if not cause:
        return report(send_reply(connect, message_id, output, key), as_json=as_json)
    text = f"{argv[0]} {cause}".encode(errors="replace")
    return report(send_reply(connect, message_id, text, key, failed=True), as_json=as_json) or FAILED


def _run(argv: list[str]) -> tuple[bytes, str]:
    """Return a program's output, and why it failed, if it did."""
    import subprocess  # slow to import

    try:
        program = subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    except OSError as error:
        return b"", f"could not be started: {error.strerror}"
    with program:
        assert program.stdout
        assert program.stderr
        stdout = program.stdout.fileno()
        output, errors, open_pipes = _read(stdout, program.stderr.fileno(), program.poll)
        for pipe in open_pipes:
            _discard_rest(pipe)
    if not (code := program.returncode):
        if stdout in open_pipes and output.strip():
            output += omission(_STILL_OPEN).encode()
        return output, "wrote more than the 1 MiB that a reply can hold" if len(output) > BODY_LIMIT else ""
    ending = f"exited with code {code}" if code > 0 else f"was ended by signal {-code}"
    return b"", ": ".join(filter(None, (ending, _tail(output), _tail(errors))))


def _read(stdout: int, stderr: int, exit_code: Callable[[], int | None]) -> tuple[bytes, bytes, list[int]]:
    """Read a program's pipes, passing on the second. Keep one byte more of each than a reply can hold.

    Also return the pipes that another process has kept open after the program's exit.
    """
    kept = {stdout: bytearray(), stderr: bytearray()}
    open_pipes = [stdout, stderr]
    deadline = math.inf
    while open_pipes and time.monotonic() < deadline:
        if exit_code() is not None:
            deadline = min(deadline, time.monotonic() + _LATE_OUTPUT_S)
        for pipe in select.select(open_pipes, (), (), _POLL_S)[0]:
            if not (chunk := os.read(pipe, 65_536)):
                open_pipes.remove(pipe)
            elif pipe == stderr:
                sys.stderr.buffer.write(chunk)
                sys.stderr.flush()
            kept[pipe] += chunk
            del kept[pipe][: -BODY_LIMIT - 1]
    return bytes(kept[stdout]), bytes(kept[stderr]), open_pipes


def _discard_rest(pipe: int) -> None:
    """Leave a reader on a pipe for as long as it has a writer, which SIGPIPE would otherwise end."""
    to_null = [(os.POSIX_SPAWN_OPEN, stream, os.devnull, os.O_WRONLY, 0) for stream in (1, 2)]
    with contextlib.suppress(OSError):
        os.posix_spawnp("cat", ["cat"], {}, file_actions=[(os.POSIX_SPAWN_DUP2, pipe, 0), *to_null])


def _tail(output: bytes) -> str:
    text = output[-_QUOTED_BYTES:].decode(errors="replace").strip()
    return f"…{text}" if len(output) > _QUOTED_BYTES else text
