"""A task's work as patches, which can be replayed on any commit. The field names are keys in a run's database.

A patch is the difference between the files that some work started from and those that it ended with. It never has
another task's work, so a task that is left out leaves no trace.
"""

from collections.abc import Iterable
from typing import Literal, NamedTuple

import msgspec


class Span(msgspec.Struct, frozen=True):
    """The changes from the commit `start` to its descendant `end`."""

    start: str
    end: str


class Patch(msgspec.Struct, omit_defaults=True):
    """The answer to one request: the task's text, or a follow-up."""

    start: str
    end: str
    onto: str
    """The user's commit on which it was made."""
    follow_up_count: int = 0
    """The number of follow-ups that the task had then."""
    fate: Literal["", "merged", "reverted"] = ""
    """What the user's branch had done with it at the last update."""
    carriers: list[str] = []
    """The last commits of the combined branch that have had it."""


class WrongLine(NamedTuple):
    """A line that a commit should not have removed, if `sign` is `-`, or added."""

    path: str
    sign: str
    text: str


class Form(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The result of a settlement: other changes that can stand in for those of `of`."""

    of: Span
    span: Span
    onto: str
    against: list[int] = []
    """The other tasks that it was made to fit. It may have traces of their work."""
    stale_locks: list[str] = []
    """The lock files whose changes it omits. It counts only in a series in which a form `regenerates` them."""
    regenerates: list[Span] = []
    """The `of` of the forms whose lock files it has regenerated."""
    lost: list[WrongLine] = []
    """The lines of either side that its agent has removed, and those with which it has weakened the task's tests."""
    left: str = ""
    """What its agent has admitted to be not done."""


def spans_of(patches: Iterable[Patch]) -> list[Span]:
    """Return what must be replayed. Consecutive patches are joined, so that what a follow-up has undone is gone."""
    spans: list[Span] = []
    for patch in patches:
        if patch.fate:
            continue
        if spans and spans[-1].end == patch.start:
            spans[-1] = Span(spans[-1].start, patch.end)
        else:
            spans.append(Span(patch.start, patch.end))
    return spans
