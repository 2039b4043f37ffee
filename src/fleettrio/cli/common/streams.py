"""Make the standard streams safe to use in any locale, and when one of them is closed."""

from __future__ import annotations

import codecs
import os
import stat
import sys
from _io import TextIOWrapper  # start-up does not load `io`

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import TextIO

_ERROR_HANDLER = "fleettrio"
_ASCII = {"│": "|", "─": "-", "·": "-", "…": "~", "→": ">"}
"""Substitutes for fleettrio's own symbols. Each is one column wide, so tables stay aligned."""


def prepare_streams() -> None:
    """Replace closed streams, and make output escape the characters that its encoding lacks."""
    # Python sets a closed stream to None. Output gets a read-only descriptor, so that writing to it still fails:
    # otherwise messages would be acknowledged unread.
    for name, flags, mode in (("stdin", os.O_RDONLY, "r"), ("stdout", os.O_RDONLY, "w"), ("stderr", os.O_WRONLY, "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, os.fdopen(os.open(os.devnull, flags), mode, encoding="utf-8"))
    codecs.register_error(_ERROR_HANDLER, _substitute)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(errors=_ERROR_HANDLER)


def _substitute(problem: UnicodeError) -> tuple[str | bytes, int]:
    assert isinstance(problem, UnicodeEncodeError)
    char = problem.object[problem.start]
    if "\udc80" <= char <= "\udcff":  # an undecodable byte of a file name
        return bytes([ord(char) - 0xDC00]), problem.start + 1
    return _ASCII.get(char) or char.encode("ascii", "backslashreplace").decode(), problem.start + 1


def flush_or_drop(stream: TextIO) -> bool:
    """Flush `stream` and return whether that worked. If not, discard its data, or Python complains at exit."""
    try:
        stream.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
        return False
    return True


def sleep_while_read(seconds: float) -> None:
    """Flush standard output and sleep. Raise `BrokenPipeError` as soon as it is a pipe that nobody reads."""
    import select

    sys.stdout.flush()
    closed = select.poll()
    if stat.S_ISFIFO(os.fstat(sys.stdout.fileno()).st_mode):
        closed.register(sys.stdout, select.POLLERR | select.POLLHUP)
    if closed.poll(seconds * 1000):
        raise BrokenPipeError
