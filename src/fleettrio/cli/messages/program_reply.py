"""`reply --exec`: run a program, and let its exit code decide between a reply and a failure."""

from __future__ import annotations

import os
import select
import shlex
import sys

import click

from fleettrio.cli.common.body import BODY_LIMIT
from fleettrio.cli.common.connect import connect
from fleettrio.cli.messages.sending import report, send_reply
from fleettrio.errors import FAILED

__all__ = ("reply_with_output",)

_QUOTED_BYTES = 400
"""Of each output stream. Both fit in the cause of a failure."""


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
        output, errors = _read(program.stdout.fileno(), program.stderr.fileno())
    if not (code := program.returncode):
        return output, "wrote more than the 1 MiB that a reply can hold" * (len(output) > BODY_LIMIT)
    ending = f"exited with code {code}" if code > 0 else f"was ended by signal {-code}"
    return b"", ": ".join(filter(None, (ending, _tail(output), _tail(errors))))


def _read(stdout: int, stderr: int) -> tuple[bytes, bytes]:
    """Read both pipes to their end, passing on the second. Keep one byte more of each than a reply can hold."""
    kept = {stdout: bytearray(), stderr: bytearray()}
    open_pipes = [stdout, stderr]
    while open_pipes:
        for pipe in select.select(open_pipes, (), ())[0]:
            if not (chunk := os.read(pipe, 65_536)):
                open_pipes.remove(pipe)
            elif pipe == stderr:
                sys.stderr.buffer.write(chunk)
                sys.stderr.flush()
            kept[pipe] += chunk
            del kept[pipe][: -BODY_LIMIT - 1]
    return bytes(kept[stdout]), bytes(kept[stderr])


def _tail(output: bytes) -> str:
    return "…" * (len(output) > _QUOTED_BYTES) + output[-_QUOTED_BYTES:].decode(errors="replace").strip()
