"""Read whether a record is open, finished or left for later. A word that is not listed here is never guessed."""

import re
import unicodedata
from enum import Enum, auto
from typing import NamedTuple

from fleettrio._util.answers import shorten
from fleettrio.runs.reading.records.fields import Field, Fields, Meaning, is_filled
from fleettrio.runs.reading.task_file import TaskFileError


class Progress(Enum):
    """What a field says. Where fields differ, the first of these holds."""

    FINISHED = auto()
    DEFERRED = auto()
    WAITING = auto()
    """For a person, such as a reviewer."""
    BLOCKED = auto()
    OPEN = auto()
    UNKNOWN = auto()


class Status(NamedTuple):
    progress: Progress
    field: str = ""
    word: str = ""


_WITHDRAWN = (
    r"cancell?ed|duplicate|wont(do|fix)|notplanned|rejected|declined|withdrawn|abandoned|dropped|skip(ped)?|obsolete"
    r"|superseded|removed|deleted|archived?|tombstone"
)
_DONE = (
    r"done|completed?|finished|closed|resolved|merged|fixed|implemented|shipped|released|deployed|delivered|verified"
    rf"|passed|passing|succeeded|[✓✔✅☑]|{_WITHDRAWN}"
)
_BLOCKED = r"blocked((by|on)?(dep|task|prereq|.*\d).*)?"
"""By other records. Anything else, as in "blocked by access", needs a person."""
_WORDS = {
    # Task Master sets `review` once the work is there.
    Progress.FINISHED: rf"{_DONE}|review|pass|x",
    Progress.DEFERRED: r"deferred|postponed|(on)?hold|paused|parked|icebox|later|someday|future|ideas?|draft|triage",
    Progress.WAITING: r"a?waiting.*|stuck|hooked|needs(info|input|triage)|(in|under|needs|pending|readyfor|readyto|to)?"
    r"(code|peer|pr)?(review(ing)?|qa|uat|test(ing)?|verification|verify|approval)"
    rf"|(?!{_BLOCKED}$)blocked.+",
    Progress.BLOCKED: _BLOCKED,
    Progress.OPEN: r"open(ed)?|reopened|new|created|pending|todos?|tobedone|(sprint|product)?backlog|queued|planned"
    r"|planning|proposed|approved|committed|assigned|available.*|(up)?next(up)?|ready((for|to)(dev\w*|work|start|do))?"
    r"|selectedfordevelopment|(not|notyet|un)?started|inprogress|inprocess|indev\w*|indeterminate|doing|active|ongoing"
    r"|wip|working(onit)?|partial|incomplete|unresolved|needsaction|not(done|completed?|implemented)|fail(ed|ing)?"
    r"|false|no?|none|0|[☐⬜–—-]?",
}
_PATTERNS = {progress: re.compile(words) for progress, words in _WORDS.items()}
_DONE_WORD = re.compile(_DONE)
_ORDINAL_OR_DATE = re.compile(r"^\d{1,2} ?[-.)] ?(?=\D)|(?<=\D)\d{4}-\d\d-\d\d")
_PERCENT = re.compile(r"(\d{1,3}(?:[.,]\d+)?) ?(%?)")
_TICK = re.compile(r"(?i)true|yes|[y1]")
_DATE = re.compile(
    r"(?i)(?:[a-z]{3},? )?(?:\d{1,4}[-/. ]\w{1,9}[-/. ]\d{1,4}|[a-z]{3,9}\.? \d\d?,? \d{4}|\d{5,13}(?![ \w]))"
)
_TICKED_TITLE = re.compile(r"(?i)\[(?:x|done)\] |~~.+~~$")


def progress_of(word: str) -> Progress:
    """Return what a status means."""
    if (percent := _PERCENT.fullmatch(word)) and percent[2]:
        return _by_percent(percent[1])
    letters = _letters(word)
    return next((progress for progress, words in _PATTERNS.items() if words.fullmatch(letters)), Progress.UNKNOWN)


def says_done(word: str) -> bool:
    """Return whether a word means "finished" in a field of any name."""
    return len(word) < 40 and bool(_DONE_WORD.fullmatch(_letters(word)))


def is_withdrawn(status: Status) -> bool:
    """Return whether a finished record is not wanted, rather than done."""
    return any(re.fullmatch(_WITHDRAWN, _letters(word)) for word in (status.word, status.field))


def has_state(fields: Fields) -> bool:
    """Return whether a record has a field for whether it is finished."""
    return bool(fields.of(Meaning.STATUS, Meaning.PROGRESS, Meaning.DONE))


def read_status(fields: Fields, title: str) -> Status:
    """Return what all of a record's fields say about its state."""
    stated = _statuses(fields)
    is_open = any(status.progress is Progress.OPEN for status in stated)
    stated += _flags(fields, is_open=is_open)
    if not is_open:
        columns = map(_worded, fields.of(Meaning.COLUMN, Meaning.POSITION))
        stated += [each for each in columns if says_done(each.word) or each.progress is Progress.DEFERRED]
    if not stated and _TICKED_TITLE.match(title):
        return Status(Progress.FINISHED)
    return min(stated, key=lambda status: status.progress.value, default=Status(Progress.OPEN))


def _statuses(fields: Fields) -> list[Status]:
    stated = [_worded(field) for field in fields.of(Meaning.STATUS) if field.label]
    if all(status.progress is Progress.UNKNOWN for status in stated):
        stated += [_worded(field) for field in fields.of(Meaning.CATEGORY) if field.label]
    measured = [_measured(field) for field in fields.of(Meaning.PROGRESS) if field.label]
    # Beside a status, a percentage is often one of the time spent, and does not explain an unknown word.
    return stated + [each for each in measured if not stated or each.progress is Progress.FINISHED]


def _flags(fields: Fields, *, is_open: bool) -> list[Status]:
    stated = []
    for field in fields.of(Meaning.DONE):
        is_date = bool(_DATE.match(field.label))
        if is_date and is_open:  # it was opened again
            continue
        if is_date or _TICK.fullmatch(field.label):
            stated.append(Status(Progress.FINISHED, field.key, field.label))
        elif is_filled(field.label) and progress_of(field.label) is not Progress.OPEN:
            stated.append(_worded(field))
    for meaning, progress in ((Meaning.DEFERRED, Progress.DEFERRED), (Meaning.BLOCKED, Progress.BLOCKED)):
        stated += [Status(progress, each.key, each.key) for each in fields.of(meaning) if _TICK.fullmatch(each.label)]
    return stated


def _worded(field: Field) -> Status:
    return Status(progress_of(field.label), field.key, field.label)


def unknown_status(status: Status, line: int) -> TaskFileError:
    problem = f"starts a record whose {status.field[:80]!r} is {shorten(status.word, 80)!r}, which is no known state"
    hint = 'write "open", "done" or "deferred" there, or add --as-list for the other records, without an order'
    return TaskFileError(line, problem, hint)


def _measured(field: Field) -> Status:
    percent = _PERCENT.fullmatch(field.label)
    if not percent:
        return _worded(field)
    may_be_fraction = field.label in ("1", "1.0")
    return Status(Progress.UNKNOWN if may_be_fraction else _by_percent(percent[1]), field.key, field.label)


def _by_percent(number: str) -> Progress:
    return Progress.FINISHED if float(number.replace(",", ".")) >= 100 else Progress.OPEN


def _letters(word: str) -> str:
    """Return a status without its case, separators and decoration, or its symbol if it has only that."""
    text = _ORDINAL_OR_DATE.sub("", unicodedata.normalize("NFKC", word))
    return re.sub(r"[\W_]", "", text.lower()) or word.strip("\ufe0f")
