"""What every reader of a task file shares: its text, its items with their titles and keys, and its errors."""

import re
import unicodedata
from collections.abc import Sequence
from typing import NamedTuple

from fleettrio._util.answers import shorten
from fleettrio._util.usertext import UnreadableText, decode_text
from fleettrio.errors import USAGE, FleetTrioError
from fleettrio.schema.runs import MAX_TEXT, NewTask

_LIST_FORM = 'start each task with "- ", as in "- Fix the parser.", and indent its other lines'
CONTEXT = "\n\nContext from the list of tasks:\n"
"""Separates a task's own text from what it shares with others."""
OMITTED = "\n[The rest of the context is omitted.]"
_BELOW = "\n\nFurther down in the file:\n"
"""Starts the part of the context that does not identify a task."""
_MAX_TITLE = 200
_MAX_TITLE_LINES = 8
_MIN_WRAP_COLUMN = 60
_MAX_LINES = 250_000
_BOX = r"(?:\[\s?[xX✓✔-]?\s?\](?![(\[])|[☐☑☒✅]\ufe0f?)"
_MARKER = r"(?:[-*+•◦▪–—]|\(?\d{1,9}[.)])"
_OUTER_MARKERS = rf"(?:{_MARKER}\s+){{1,2}}(?={_MARKER}\s*{_BOX})"
ITEM = re.compile(rf" *(?:{_OUTER_MARKERS})?(?:{_MARKER}(?:\s+|$|(?={_BOX}))|(?={_BOX}))({_BOX})?\s*")
"""The start of an item, which is no part of its key. A checkbox may have several markers, as in `1. - [x]`."""
FENCE = re.compile(r"`{3,}(?=[^`]*$)|~{3,}")
_SENTENCE_END = re.compile(r"[.!?。！？][\"'”’)`*]*$")
_OPEN_END = re.compile(r"(?:[,\\，、]| (?:an|and|but|not|never|don['’]t|of|or|the|to|with|without|unless|except))$")
_NEXT_SENTENCE = re.compile(r"(?<=\w\w[.!?]) (?=[A-Z])")
_NEW_BLOCK = re.compile(rf"$|{ITEM.pattern}|{FENCE.pattern}|[#>|]|[*_]*(?:\w+ ){{0,2}}\w+[*_]*:[*_]*(?: |$)")
"""The start of a line that cannot continue a sentence, such as `After: 1`."""
VERB = re.compile(
    r"(?:Add|Build|Bump|Change|Check|Clean|Convert|Create|Delete|Document|Drop|Explain|Find|Fix|Implement|Improve"
    r"|Investigate|List|Make|Merge|Move|Read|Refactor|Remove|Rename|Replace|Review|Rewrite|Run|Split|Summari[sz]e|Test"
    r"|Translate|Update|Upgrade|Write) "
)
"""Typical openings of a task, which distinguish it from a continued sentence."""


class TaskFileError(FleetTrioError):
    """The file cannot be used. The message names the `line`, unless that is 0, but not the file."""

    exit_code = USAGE

    def __init__(self, line: int, problem: str, hint: str = _LIST_FORM) -> None:
        super().__init__(f"line {line} {problem}" if line else problem, hint=hint)
        self.line = line


class Unclear(TaskFileError):
    """The file gives no evidence of where its tasks are."""


class TaskFile(NamedTuple):
    """The open tasks, and the keys of the ticked ones."""

    tasks: list[NewTask]
    ticked: list[str]
    format: str = "list"
    warnings: Sequence[str] = ()
    """Complete phrases, without the file's name."""
    finished: int = 0
    """How many of `ticked` are finished tasks. The others are context, or left out for now."""
    reason: str = ""
    """What makes a task in this file, as a phrase."""


class Item(NamedTuple):
    """A task, and the number of its first line."""

    line: int
    text: str
    context: str = ""
    is_ticked: bool = False
    below: str = ""

    @property
    def body(self) -> str:
        """The text with its context, and with as much of `below` as fits in a task."""
        start = f"{self.text}{CONTEXT}{self.context}".rstrip() + _BELOW
        if self.below and len(start) + len(self.below) <= MAX_TEXT:
            return start + self.below
        if self.below and (room := MAX_TEXT - len(start) - len(OMITTED)) >= 0:
            return start + self.below[:room] + OMITTED
        return f"{self.text}{CONTEXT}{self.context}" if self.context else self.text

    @property
    def title(self) -> str:
        return as_title(self.text)

    @property
    def words(self) -> str:
        """The text without its layout, which identifies the item."""
        lines = without_below(self.text).split("\n")  # JSON from `--dry-run` has the context in its text
        words = " ".join(_without_marker(line.strip()) for line in lines).split()
        return unicodedata.normalize("NFC", " ".join(words))


def without_below(body: str) -> str:
    """Return the body of an item as if it had no text below it."""
    start, found, _ = body.partition(_BELOW)
    return start.removesuffix(CONTEXT.rstrip()) if found else body


def as_title(text: str) -> str:
    """Return the title of `text`, at a length that suits a table."""
    return shorten(whole_title(text), _MAX_TITLE)


def whole_title(text: str) -> str:
    """Return the first line of `text` and, if that was wrapped, the rest of its last sentence."""
    above, *lines = (" ".join(line.split()) for line in text.split("\n", _MAX_TITLE_LINES)[:_MAX_TITLE_LINES])
    parts = [above]
    for line in lines:
        is_full = len(above) + len(line.partition(" ")[0]) >= _MIN_WRAP_COLUMN
        is_open = _OPEN_END.search(above) or (is_full and not line[:1].isupper())
        if _SENTENCE_END.search(above) or above.endswith(":") or not is_open or _NEW_BLOCK.match(line):
            break
        above = _NEXT_SENTENCE.split(line, 1)[0]
        parts.append(above)
    return " ".join(parts)


def is_wrapped(above: str, text: str) -> bool:
    """Return whether `text` seems to continue a sentence of the line above it."""
    if _SENTENCE_END.search(above):
        return False
    if _OPEN_END.search(above):
        return True
    if VERB.match(text) or (text[0].isupper() and text.split(maxsplit=1)[0] == above.split(maxsplit=1)[0]):
        return False
    signs = (
        text[0].islower() and not _without_marker(above)[:1].islower(),
        bool(_SENTENCE_END.search(text)),
        len(above) >= 55,
    )
    return sum(signs) >= 2


def decode_file(data: bytes) -> str:
    """Return the text of a file, with newlines as its only line endings. Raises `TaskFileError`."""
    if max(data.count(b"\n"), data.count(b"\r")) > _MAX_LINES:
        raise TaskFileError(0, f"it has more than {_MAX_LINES:,} lines", "split it into several files")
    try:
        return normalise(decode_text(data))
    except UnreadableText as error:
        raise TaskFileError(0, str(error), "") from None


def normalise(text: str) -> str:
    """Return a text without what terminals and editors add. Raises `TaskFileError`."""
    if "\0" in text or text.startswith("{\\rtf"):
        raise TaskFileError(0, "it is not plain text", "save the file as UTF-8 text")
    text = re.sub(r"\x1b\[[0-9;]*[mK]", "", text)  # colours
    return re.sub(r"(?m)^[\ufeff\u200b]+", "", re.sub(r"(?<!\r)\r*\n|\r", "\n", text)).removesuffix("\x1a")


def _without_marker(text: str) -> str:
    return text[marker.end() :] if (marker := ITEM.match(text)) else text
