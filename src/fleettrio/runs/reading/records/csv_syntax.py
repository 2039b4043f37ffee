"""Find the header of a table with commas, semicolons or tabs, and parse the rows below it."""

import csv
import itertools
import re
from collections.abc import Iterator

from fleettrio.runs.reading.graph import named
from fleettrio.runs.reading.records.fields import Meaning, is_task, meaning_of, spaced
from fleettrio.runs.reading.records.record import Record
from fleettrio.runs.reading.task_file import TaskFileError, Unclear

_MARKUP = re.compile(r"(?:[-*+•> ]|#+|\d+[.)]|\[[ xX]?\]) |\||```|~~~|---|===")
_COLUMN = re.compile(r"#?|[^\W\d][\w ()/#.?'%&-]{0,40}")


def find_header(source: str) -> tuple[str, int] | None:
    """Return the separator of a table and the line of its header. One with a title column is preferred."""
    found = []
    for separator in "\t,;" if "--" in source[:100_000] else "\t,;|":  # not Markdown's tables
        rows = [*itertools.islice(_rows(source[:100_000], separator, is_strict=False), 30)]
        widest = 0
        for at, (line, cells) in enumerate(rows[:6]):
            if _MARKUP.match(cells[0]) and not cells[0].startswith("# "):  # an export may start with comments
                break
            names = [_column(cell) for cell in cells if cell.strip()]
            if len(names) > widest and _is_header(cells, names, [row for _, row in rows[at + 1 :]], is_first=not at):
                has_more = any(meaning_of(name) in (Meaning.STATUS, Meaning.DETAILS) for name in names)
                known = 1 + has_more if _has_text(names) else 0
                found.append((-known, line, -(widest := len(names)), -len(cells), separator))
    return next(((separator, line) for _, line, _, _, separator in sorted(found)), None)


def _is_header(cells: list[str], names: list[str], below: list[list[str]], *, is_first: bool) -> bool:
    has_markup = any(_MARKUP.match(row[0]) for row in below)
    if len(names) == 1:
        headers = ("title", "id", "task", "tasks") if is_first else ("title",)
        return not has_markup and "".join(cells).strip().lower() in headers
    is_regular = 2 * sum(len(row) >= len(cells) for row in below) > len(below)
    is_spaced = any(cell.startswith(" ") for cell in cells[1:])
    if _has_text(names) and not is_spaced:
        return is_first or (is_regular and not has_markup)
    starts_like_header = names[0] == "id" or meaning_of(names[0]) is Meaning.TITLE
    is_prose = is_spaced and (not is_first or (not starts_like_header and " " in "".join(names)))
    return is_regular and not (is_prose or has_markup) and all(_COLUMN.fullmatch(cell.strip()) for cell in cells)


def read_table(source: str, separator: str, start: int) -> Iterator[Record]:
    """Yield the rows below the header. A repeated column has a line for each of its cells."""
    skipped = "\n" * (start - 1) + source.split("\n", start - 1)[-1]
    rows = ((line, [*map(str.strip, cells)]) for line, cells in _rows(skipped, separator, is_strict=True))
    header = next(rows)[1]
    names = [cell or "other" for cell in header]
    if not is_task(map(_column, names)):
        problem = f"starts a table without a column of titles, among {named([*filter(None, header)])}"
        raise Unclear(start, problem, 'name the column that has the tasks "Title"')
    for line, cells in (row for row in rows if row[1] != header and {*row[1]} - {"", "FALSE"}):  # an unused checkbox
        if any(cells[len(header) :]):
            raise TaskFileError(line, "has more cells than the header", f"put quotes around a cell with {separator!r}")
        columns: dict[str, list[str]] = {name: [] for name in names}
        for name, cell in zip(names, cells, strict=False):
            columns[name] += [cell] if cell else []
        yield Record({name: "\n".join(texts) for name, texts in columns.items()}, line)


def _column(cell: str) -> str:
    """Return the name of a column. Azure DevOps has a title for each level of a tree."""
    return "title" if cell == "Title 1" else spaced(cell)


def _has_text(names: list[str]) -> bool:
    return is_task(names) or "description" in names


def _rows(source: str, separator: str, *, is_strict: bool) -> Iterator[tuple[int, list[str]]]:
    """Yield the rows that are not empty, each with its first line."""
    lines = (found[1].rstrip(" ") + "\n" for found in re.finditer(r"([^\r\n]*)\r?\n?", source))
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=is_strict, strict=is_strict)
    line = 1
    try:
        for cells in reader:
            if "".join(cells).strip(",; \t") and not cells[0].startswith("sep="):
                yield line, cells
            line = reader.line_num + 1
    except csv.Error as error:
        raise TaskFileError(line, f"is not valid CSV ({error})", "correct its quotes, or export it again") from None
