"""Read a text that has one task on each line."""

import itertools
import re
from collections.abc import Iterator

from fleettrio.runs.reading.task_file import FENCE, ITEM, Item, Unclear, is_wrapped

RULE = re.compile(r"([-*_=])(?: *\1){2,}")
_SKIPPED = re.compile(rf"\s*(?:#\s.*|#+)?|{RULE.pattern}")
_NOT_PLAIN = {
    ITEM.pattern: "starts a list below plain lines",
    rf'{FENCE.pattern}|\[?{{"': "starts code or JSON that belongs to no list item",
    r"\s": "is indented, but belongs to no list item",
    r"#+[^\d#]": "may be a heading, a comment or a task",
    r">|//|<[!?]|[\w-]+ = \S+$": "does not look like a task",
    r".*:$": "introduces the lines below it",
    r"\||.*\t|[-:|,; ]+$": "looks like part of a table",
}


def plain_items(lines: list[str | None]) -> Iterator[Item]:
    """Yield each line that is a task. Raises `Unclear`."""
    for number, (above, line) in enumerate(itertools.pairwise(["", *lines]), 1):
        if line and is_task(number, line, above or ""):
            yield Item(number, line.strip())


def is_task(number: int, text: str, above: str) -> bool:
    """Return whether a line is a task, and not a comment or a separator. Raises `Unclear`."""
    if _SKIPPED.fullmatch(text):
        return False
    text = re.sub(r"^ (?! )", "", text)  # one space is a slip, not an indent
    for pattern, problem in _NOT_PLAIN.items():
        if re.match(pattern, text):
            raise Unclear(number, problem)
    if not _SKIPPED.fullmatch(above) and is_wrapped(above.strip(), text):
        raise Unclear(number, "seems to continue the line above it")
    return True
