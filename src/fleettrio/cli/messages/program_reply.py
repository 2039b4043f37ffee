"""`reply --exec`: run a program, and let its exit code decide between a reply and a failure."""

from __future__ import annotations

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
        done = subprocess.run(argv, capture_output=True, check=False)
    except OSError as error:
        return b"", f"could not be started: {error.strerror}"
    sys.stderr.buffer.write(done.stderr)
    if not (code := done.returncode):
        return done.stdout, "wrote more than the 1 MiB that a reply can hold" * (len(done.stdout) > BODY_LIMIT)
    ending = f"exited with code {code}" if code > 0 else f"was ended by signal {-code}"
    return b"", ": ".join(filter(None, (ending, _tail(done.stdout), _tail(done.stderr))))


def _tail(output: bytes) -> str:
    return "…" * (len(output) > _QUOTED_BYTES) + output[-_QUOTED_BYTES:].decode(errors="replace").strip()
