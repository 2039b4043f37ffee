"""Open a file argument that names a stream: `-`, another name of a standard stream, or a pipe such as `>(...)`.

Open it before any other check, so that the program at the other end of a named pipe sees its end after a refusal.
"""

import contextlib
import os
import stat
import sys
from collections.abc import Iterator
from typing import BinaryIO, TextIO

import click

from fleettrio.errors import FleetTrioError


@contextlib.contextmanager
def output_pipe(name: str, *, is_binary: bool) -> Iterator[BinaryIO | None]:
    """Yield the stream that `name` stands for, or None for an ordinary file.

    While a stream is open, all printed text goes to standard error. Raise `FleetTrioError` if its reader goes away.
    """
    is_stdout = name == "-" or _is_stream(name, sys.stdout)
    if not (is_stdout or _is_own_pipe(name)):
        yield None
        return
    target = sys.stdout.fileno() if is_stdout else name
    if is_binary and is_stdout and sys.stdout.isatty():
        raise click.UsageError("the output is binary, so it cannot go to a terminal; redirect it, or name a file")
    if is_binary and _is_stream(target, sys.stderr):
        raise click.UsageError("standard error goes to the same place, and would damage the output; remove 2>&1")
    try:
        # Not `sys.stdout.buffer`, which may write only part of its data if PYTHONUNBUFFERED is set.
        with open(target, "wb", closefd=not is_stdout) as stream, contextlib.redirect_stdout(sys.stderr):
            yield stream
    except BrokenPipeError:
        hint = "discard what it has received, correct the command that reads the pipe, and try again"
        raise FleetTrioError("the pipe was closed before all the output was written", hint=hint) from None


@contextlib.contextmanager
def input_pipe(name: str) -> Iterator[BinaryIO | None]:
    """Yield the stream of binary data that `name` stands for, or None for an ordinary file."""
    if name == "-" or (_is_stream(name, sys.stdin) and not os.path.isfile(os.path.realpath(name))):
        if sys.stdin.isatty():
            raise click.UsageError("the input is binary, so it cannot come from a terminal; pipe it, or name a file")
        yield sys.stdin.buffer
    elif _is_own_pipe(name):
        with open(name, "rb") as stream:
            yield stream
    else:
        yield None


def _is_stream(file: str | int, stream: TextIO) -> bool:
    try:
        return os.path.samestat(os.stat(file), os.fstat(stream.fileno()))
    except OSError:
        return False


def _is_own_pipe(name: str) -> bool:
    """Return whether `name` is this user's pipe. Another user could have put one in a shared folder to get the data."""
    try:
        found = os.stat(name)
    except OSError:
        return False
    return stat.S_ISFIFO(found.st_mode) and found.st_uid == os.geteuid()
