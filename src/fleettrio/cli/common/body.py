"""Read and print message bodies. Pipes and files get the exact bytes; terminals get sanitised text."""

from __future__ import annotations

import sys

from fleettrio._util.answers import MAX_BODY_BYTES
from fleettrio.cli.common.display import BODY_MARK, clean, clean_unframed, clean_with_changes, one_line
from fleettrio.cli.common.output import note, warn

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import BinaryIO

    from fleettrio.schema import FileView, InboxMessage, MessageView

BODY_LIMIT = MAX_BODY_BYTES
"""Maximum body size in bytes. The daemon's limit (`[limits] body_bytes`) may be lower."""
_IDLE_INPUT_S = 0.5


def split_recipients(arguments: Sequence[str], *, has_file: bool) -> tuple[list[str], str | None]:
    """Split positional arguments into recipients, which commas also separate, and the body, if it is among them."""
    names, body = (arguments, None) if has_file or len(arguments) == 1 else (arguments[:-1], arguments[-1])
    return [name for argument in names for part in argument.split(",") if (name := part.strip())], body


def read_body(argument: str | None, file: str | None, can_attach: bool = False) -> bytes:
    """Read the body from `file`, `argument` or standard input (for `-`, or if neither is given).

    Raise `click.UsageError` if both are given, if neither is given and standard input is a terminal, or if the body
    exceeds 1 MiB. The bytes are never converted; a body that is not UTF-8 causes a warning. With `can_attach`, both
    the error and the warning suggest `--attach`.
    """
    body = _read(argument, file)
    if len(body) > BODY_LIMIT:
        advice = "send it as a file with --attach FILE" if can_attach else "shorten it"
        raise _usage_error(f"the body exceeds 1 MiB; {advice}")
    warn_unless_utf8(body, "the body", can_attach=can_attach)
    return body


def read_optional_body(argument: str | None, file: str | None) -> bytes:
    """Read the body of a message with attachments. Without `-`, never wait for a terminal or for idle input."""
    import select

    if argument is None and file is None:
        if sys.stdin.isatty():
            return b""
        if not select.select([sys.stdin], [], [], _IDLE_INPUT_S)[0]:
            note("standard input is idle, so the message has no text; to wait for it, pass - as the body")
            return b""
    return read_body(argument, file, True)


def warn_unless_utf8(body: bytes, subject: str, *, can_attach: bool = False) -> None:
    """Warn if agents, which read bodies as UTF-8, will not see `body` as its author did."""
    if 4 * body.count(0) > len(body) > 1:  # ASCII text in UTF-16 is valid UTF-8, with a NUL in every other byte
        problem = "looks like UTF-16 or binary data, not UTF-8"
    else:
        try:
            body.decode()
        except UnicodeDecodeError as error:
            problem = f"is not UTF-8 (byte 0x{body[error.start]:02x} at offset {error.start})"
        else:
            return
    advice = "save text as UTF-8" + (", and send other files with --attach FILE" if can_attach else "")
    warn(f"{subject} {problem}; it is sent unchanged, but agents may not be able to read it; {advice}")


def _read(argument: str | None, file: str | None) -> bytes:
    if file is not None and argument is not None:
        raise _usage_error("--file cannot be combined with a body argument")
    if file is not None and file != "-":
        with open(file, "rb") as stream:
            return _read_limited(stream)
    if argument is not None and argument != "-":
        return argument.encode("utf-8", "surrogateescape")
    if argument is None and file is None and sys.stdin.isatty():
        raise _usage_error("missing body; pass it as the last argument, with --file or on standard input")
    return _read_limited(sys.stdin.buffer)


def _read_limited(stream: BinaryIO) -> bytes:
    return stream.read(BODY_LIMIT + 1)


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


def format_progress(view: MessageView, text: str, *, is_person: bool) -> str:
    """Format a task's progress, or a part of it: quoted for a person, and framed for an agent."""
    if is_person:
        return f"{view.short}: progress from {one_line(view.recipient, 140)} (not the reply):\n{quote_body(text)}"
    from fleettrio.transports.nonces import new_nonce  # not at start-up: most tasks have none
    from fleettrio.transports.text.progress import frame_progress

    return frame_progress(view.short, view.recipient, text, new_nonce())


def describe_files(files: Sequence[FileView]) -> str:
    """Format the names and sizes of attachments."""
    from fleettrio._util.sizes import format_size  # not at start-up: most messages have none
    from fleettrio.wire.file_names import label

    return ", ".join(f"{one_line(label(file.name, file.original), 220)} ({format_size(file.size)})" for file in files)


def file_lines(files: Sequence[FileView], short_id: str) -> list[str]:
    """Return the lines that list a message's attachments, if it has any, and the command that saves them."""
    return [f"attached: {describe_files(files)}", f"to save: fleettrio files {short_id}"] if files else []


def with_text(messages: list[InboxMessage]) -> list[InboxMessage]:
    """Fill in the sanitised `text` of the messages, for JSON output, and return them."""
    for message in messages:
        message.text = clean(message.body)
    return messages


def flush() -> None:
    """Flush standard output. An error means that the output may not have left this process."""
    sys.stdout.flush()
    sys.stdout.buffer.flush()
