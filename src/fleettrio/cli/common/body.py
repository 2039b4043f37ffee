"""Read and print message bodies. Pipes and files get the exact bytes; terminals get sanitised text."""

from __future__ import annotations

import codecs
import sys

from fleettrio.cli.common.display import BODY_MARK, clean, clean_unframed, clean_with_changes
from fleettrio.cli.common.output import warn

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import BinaryIO

    from fleettrio.schema import InboxMessage

__all__ = ("BODY_LIMIT", "flush", "quote_body", "read_body", "warn_unless_utf8", "with_text", "write_body")

BODY_LIMIT = 1024 * 1024
"""Maximum body size in bytes. The daemon's limit (`[limits] body_bytes`) may be lower."""


def read_body(argument: str | None, file: str | None) -> bytes:
    """Read the body from `file`, `argument` or standard input (for `-`, or if neither is given).

    Raise `click.UsageError` if both are given, if neither is given and standard input is a terminal, or if the body
    exceeds 1 MiB. The bytes are never converted; a body that is not UTF-8 causes a warning.
    """
    body = _read(argument, file)
    warn_unless_utf8(body, "the body")
    return body


def warn_unless_utf8(body: bytes, subject: str) -> None:
    """Warn if agents, which read bodies as UTF-8, will not see `body` as its author did."""
    # ASCII text in UTF-16 without a byte order mark is also valid UTF-8, with a NUL in every other byte.
    if body.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or 4 * body.count(0) > len(body) > 1:
        problem = "looks like UTF-16 or binary data, not UTF-8"
    else:
        try:
            body.decode()
        except UnicodeDecodeError as error:
            problem = f"is not UTF-8 (byte 0x{body[error.start]:02x} at offset {error.start})"
        else:
            return
    warn(f"{subject} {problem}; it is sent unchanged, but agents may not be able to read it; save text as UTF-8")


def _read(argument: str | None, file: str | None) -> bytes:
    if file is not None and argument is not None:
        raise _usage_error("--file cannot be combined with a body argument")
    if file is not None and file != "-":
        with open(file, "rb") as stream:
            return _read_limited(stream)
    if argument is not None and argument != "-":
        return _check_size(argument.encode("utf-8", "surrogateescape"))
    if argument is None and file is None and sys.stdin.isatty():
        raise _usage_error("missing body; pass it as the last argument, with --file or on standard input")
    return _read_limited(sys.stdin.buffer)


def _read_limited(stream: BinaryIO) -> bytes:
    return _check_size(stream.read(BODY_LIMIT + 1))


def _check_size(body: bytes) -> bytes:
    if len(body) > BODY_LIMIT:
        raise _usage_error("the body exceeds 1 MiB; send a file path instead")
    return body


def _usage_error(message: str) -> Exception:
    import click

    return click.UsageError(message)


def write_body(body: bytes) -> None:
    """Write a body to standard output and flush: exact bytes to a pipe or file, sanitised text to a terminal."""
    if sys.stdout.isatty():
        print(clean_unframed(body))
    else:
        sys.stdout.flush()
        sys.stdout.buffer.write(body)
    flush()


def quote_body(body: bytes | str, short_id: str = "") -> str:
    """Return the sanitised body with each line marked. Given the message id, add a note if it was altered."""
    text, changed = clean_with_changes(body)
    lines = [f"{BODY_MARK}{line}" for line in text.split("\n")]
    if short_id and changed:
        lines.append(f"altered for display: {', '.join(changed)}")
        lines.append(f"exact bytes: fleettrio show {short_id} --body > FILE")
    return "\n".join(lines)


def with_text(messages: list[InboxMessage]) -> list[InboxMessage]:
    """Fill in the sanitised `text` of the messages, for JSON output, and return them."""
    for message in messages:
        message.text = clean(message.body)
    return messages


def flush() -> None:
    """Flush standard output. An error means that the output may not have left this process."""
    sys.stdout.flush()
    sys.stdout.buffer.flush()
