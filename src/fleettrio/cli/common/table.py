"""Lay out the rows of a table in columns of given widths.

Importing Rich's tables takes more instructions than a whole `list`, and they are about 50 times slower for each row.
Rich therefore only measures and cuts text whose characters may not all be one column wide. A test compares the layouts.
"""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

_NARROW = ((" ", "\u02ff"), ("\u0370", "\u0482"), ("\u2010", "\u2027"), ("\u2190", "\u21ff"))
"""Ranges in which sanitised text has one column per character: Latin, Greek and Cyrillic, punctuation, and arrows."""


def render(
    headers: Sequence[str], rows: Sequence[Sequence[str]], widths: Sequence[int], gap: int, *, truncate_last: bool
) -> list[str]:
    """Return the lines of a table, whose heading is bold on a terminal. The cells must have passed `one_line`."""
    known: list[dict[str, str]] = [{} for _ in widths[:-1]]
    margin = " " * (sum(widths[:-1]) + gap * len(known))

    def lines_of(row: Sequence[str], *, at_bottom: bool = False) -> list[str]:
        start = "".join(
            cells.get(cell) or cells.setdefault(cell, _fit(cell, width) + " " * gap)
            for cell, cells, width in zip(row, known, widths, strict=False)
        )
        ends = [_fit(row[-1], widths[-1])] if truncate_last else _fold(row[-1], widths[-1])
        filled = len(ends) - 1 if at_bottom else 0
        return [(start if number == filled else margin) + end for number, end in enumerate(ends)]

    heading = lines_of(headers, at_bottom=True) if headers else []
    if sys.stdout.isatty() and os.environ.get("TERM", "").lower() not in ("dumb", "unknown"):
        heading = [f"\x1b[1m{line.rstrip()}\x1b[0m" for line in heading]
    return [*heading, *(line for row in rows for line in lines_of(row))]


def _fit(text: str, width: int) -> str:
    """Pad `text` to `width` columns, or truncate it with an ellipsis."""
    if (room := width - _size(text)) >= 0:
        return text + " " * room
    if _is_narrow(text):
        return f"{text[: width - 1]}…" if width else ""
    from rich.cells import set_cell_size

    return f"{set_cell_size(text, width - 1)}…" if width else ""


def _fold(text: str, width: int) -> list[str]:
    """Wrap `text` between words, and split the words that are longer than a line."""
    if _size(text) <= width:
        return [text]
    lines: list[str] = []
    used = width
    for word in text.replace(" ", " \n").split("\n"):
        size = _size(word.rstrip())
        if lines and used + size <= width:
            lines[-1] += word
            used += _size(word)
        else:
            lines += _chop(word, width) if size > width else [word]
            used = _size(lines[-1])
    return lines


def _chop(word: str, width: int) -> list[str]:
    if _is_narrow(word):
        return [word[start : start + width] for start in range(0, len(word), width)]
    from rich.cells import chop_cells

    return chop_cells(word, width)


def _size(text: str) -> int:
    if _is_narrow(text):
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def _is_narrow(text: str) -> bool:
    return text.isascii() or all(
        any(low <= char <= high for low, high in _NARROW) for char in text if not char.isascii()
    )
