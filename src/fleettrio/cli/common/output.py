"""Print text, tables, JSON and a transient progress line.

Output is wrapped to at most 80 columns and is unstyled in a pipe. Text is sanitised, so that a peer cannot control the
terminal. Results go to standard output; notes, errors and progress go to standard error.
"""

from __future__ import annotations

import codecs
import os
import sys
import time

from fleettrio.cli.common.display import clean_unframed, one_line
from fleettrio.client.light import Record, encode
from fleettrio.errors import for_agent

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Sequence
    from types import TracebackType
    from typing import Any, Self, TextIO

    import msgspec

WIDTH = 80
NEXT_INDENT = " " * len("next: ")
_CELL_LIMIT = 400
_GAP = 2
_MIN_LAST_WIDTH = 16
"""Width reserved for the last column, if its content needs that much."""
_MIN_WIDTH = 5
"""Minimum width of a column that may be truncated."""
_is_operator = True
"""Whether the operator reads this process's output. That is assumed until a daemon has identified the caller."""


def set_reader(*, is_operator: bool) -> None:
    global _is_operator  # noqa: PLW0603 - it describes the standard streams, which are global too
    _is_operator = is_operator


def for_reader(advice: str) -> str:
    """Return a hint or a status text in the form that the caller can follow."""
    return advice if _is_operator else for_agent(advice)


def width() -> int:
    """Return the terminal width, clamped to between 40 and 80 columns."""
    try:
        return max(40, min(WIDTH, os.get_terminal_size(sys.stdout.fileno()).columns or WIDTH))
    except OSError, ValueError:
        return WIDTH


def echo(text: str = "", *, indent: str = "") -> None:
    """Print a wrapped paragraph to standard output. `indent` prefixes continuation lines."""
    print(_wrap(text, indent))


def advise(text: str, *, indent: str = "", file: TextIO | None = None) -> None:
    """Like `echo`, for text that may suggest a command. Print it in the form that the caller can follow."""
    print(_wrap(for_reader(text), indent), file=file)
    if _is_operator and "fleettrio" in text and (" on " in f" {text}" or "` there" in text):
        from fleettrio.cli.common.elsewhere import ssh_commands

        for command in ssh_commands(text):
            print(f"{indent}from here: {command}", file=file)  # not wrapped, so that it can be copied


def note(text: str) -> None:
    """Print a wrapped paragraph to standard error."""
    advise(text, indent="  ", file=sys.stderr)


def warn(text: str) -> None:
    """Print a warning to standard error."""
    note(f"warning: {text}")


def warn_ignored(options: str, condition: str) -> None:
    """Warn that `options` have no effect. `condition` continues the sentence, as in "without --wait"."""
    warn(f"ignoring {options} {condition}")


def print_error(message: str, hint: str = "") -> None:
    """Print each line of `message` with an `error:` prefix, then the hint, to standard error."""
    for line in message.splitlines() or ["failed"]:
        advise(f"error: {line}", indent="       ", file=sys.stderr)
    if hint:
        advise(f"hint: {hint}", indent="      ", file=sys.stderr)


def print_json(result: msgspec.Struct | Record | dict[str, Any]) -> None:
    """Print JSON, indented on a terminal and on a single line otherwise."""
    if isinstance(result, Record | dict) and not sys.stdout.isatty():
        write_json(encode(result))
        return
    import msgspec

    data = msgspec.json.encode(result, enc_hook=vars)
    write_json(msgspec.json.format(data, indent=2) if sys.stdout.isatty() else data)


def write_json(data: bytes) -> None:
    """Write encoded JSON and a newline. Unless the output is UTF-8, escape it to ASCII, which all readers agree on."""
    if not data.isascii() and codecs.lookup(sys.stdout.encoding).name != "utf-8":
        import json
        import re

        data = re.sub(r"[^\x00-\x7f]+", lambda found: json.dumps(found[0])[1:-1], data.decode()).encode()
    sys.stdout.buffer.write(data + b"\n")
    sys.stdout.buffer.flush()


def print_table(
    headers: Sequence[str],
    rows: Iterable[Sequence[str]],
    *,
    indent: str = "",
    keep_whole: Collection[str] = (),
    truncate_last: bool = False,
    wide_in_pipe: bool = False,
    has_heading: bool = True,
) -> None:
    """Print a table that fits the output width. Cells are sanitised, truncated and never parsed as markup.

    `keep_whole` names columns that are never truncated, such as ids that the user will type. If they leave too little
    room for the others, each row is printed as a block of lines. The last column wraps unless `truncate_last` is set.
    `wide_in_pipe` lifts the width limit when the output is not a terminal.
    """
    from fleettrio.cli.common.table import render  # not at start-up: `send` prints no table

    rows = list(rows)
    safe = {cell: one_line(cell, _CELL_LIMIT) for cell in set().union(*rows)}  # most cells repeat
    lines = [[safe[cell] for cell in row] for row in rows]
    natural_widths = [max(map(_display_width, set(column))) for column in zip(headers, *lines, strict=True)]
    fixed = [header in keep_whole for header in headers]
    min_widths = [
        natural if is_whole else min(natural, _MIN_WIDTH)
        for natural, is_whole in zip(natural_widths, fixed, strict=True)
    ]
    available = width() - len(indent)
    gaps = _GAP * (len(headers) - 1)
    if wide_in_pipe and not sys.stdout.isatty():
        available = max(available, sum(natural_widths) + gaps)
    if keep_whole and sum(min_widths) + gaps > available:
        _print_blocks(headers, lines, indent)
        return
    widths = _column_widths(natural_widths, fixed, available - gaps)
    texts = render(headers if has_heading else (), lines, widths, _GAP, truncate_last=truncate_last)
    print("".join(f"{indent}{text}".rstrip() + "\n" for text in texts), end="")


def _print_blocks(headers: Sequence[str], lines: Sequence[Sequence[str]], indent: str) -> None:
    """Print each row as its first cell, followed by a labelled line for every other non-empty cell."""
    label = max(map(_display_width, headers[1:]), default=0)
    for first, *others in lines:
        print(f"{indent}{first}")
        for header, cell in zip(headers[1:], others, strict=True):
            if cell not in ("", "-"):
                start = f"{indent}  {header:<{label}}  "
                print(_wrap(start + cell, " " * len(start)))


def _column_widths(natural_widths: Sequence[int], fixed: Sequence[bool], available: int) -> list[int]:
    """Shrink the widest flexible columns until the table fits. The last column gets the remaining space."""
    widths = [*natural_widths[:-1], min(_MIN_LAST_WIDTH, natural_widths[-1])]
    # The last column wraps, so it shrinks only if some columns have a fixed width.
    flexible = [i for i in range(len(widths) - (not any(fixed))) if not fixed[i]]
    while sum(widths) > available and flexible:
        widths[max(flexible, key=widths.__getitem__)] -= 1
    return [*widths[:-1], max(1, min(natural_widths[-1], available - sum(widths[:-1])))]


def format_time(wall_ms: int) -> str:
    """Format a timestamp in local time, with the date unless it is today. Return `-` if it is unset."""
    if wall_ms <= 0:
        return "-"
    local = time.localtime(wall_ms / 1000)
    today = time.localtime()
    form = "%H:%M" if local[:3] == today[:3] else "%m-%d %H:%M" if local[0] == today[0] else "%Y-%m-%d"
    return time.strftime(form, local)


def _display_width(text: str) -> int:
    """Return the number of terminal columns that `text` occupies."""
    if text.isascii():
        return len(text)
    from unicodedata import combining, east_asian_width

    others = [char for char in text if char > "~"]
    return len(text) + sum(-1 if combining(char) else east_asian_width(char) in "WF" for char in others)


def _wrap(text: str, indent: str) -> str:
    """Sanitise `text` and wrap it to `width()` columns, splitting words that are longer than a line.

    Newlines become spaces, so that untrusted text cannot start its own paragraph.
    """
    text = clean_unframed(text).replace("\n", " ")
    available = width()
    if _display_width(text) <= available:
        return text.rstrip(" ")
    lines: list[str] = []
    line = ""
    for word in _with_whole_commands(_words(text), available - len(indent)):
        piece = word if line.strip() or not lines else word.lstrip()
        if _display_width(line + piece) <= available:
            line += piece
        elif line.strip() and _display_width(word) <= available - len(indent):
            lines.append(line)
            line = indent + word.lstrip()
        else:
            for char in piece:
                if _display_width(line + char) > available:
                    lines.append(line)
                    line = indent
                line += char
    return "\n".join([*lines, line])


def _words(text: str) -> Iterator[str]:
    """Yield each word of `text` with the spaces before it."""
    gap = ""
    for word in text.split(" "):
        if word:
            yield gap + word
        gap = " " if word else f"{gap} "


def _with_whole_commands(words: Iterator[str], limit: int) -> Iterator[str]:
    """Join the words between each pair of backticks if they fit on a line, so that a command can be copied."""
    span: list[str] = []
    for word in words:
        if not span and "`" not in word:
            yield word
            continue
        span.append(word)
        if (joined := "".join(span)).count("`") % 2 == 0 or _display_width(joined) > limit:
            yield from [joined] if _display_width(joined) <= limit else span
            span = []
    yield from span


class ProgressLine:
    """A progress line on standard error, erased when the `with` block exits. Shown only on a terminal."""

    def __init__(self) -> None:
        self.is_enabled = sys.stderr.isatty()
        self._shown = ""

    def show(self, text: str) -> None:
        """Replace the text of the line."""
        if self.is_enabled and text != self._shown:
            self._shown = text
            print(f"\r\x1b[2K{one_line(for_reader(text), width() - 1)}", end="", file=sys.stderr, flush=True)

    def clear(self) -> None:
        """Erase the line. Call this before printing anything else."""
        if self._shown:
            self._shown = ""
            print("\r\x1b[2K", end="", file=sys.stderr, flush=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, problem: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.clear()
