"""Pick the one line of an answer or of a check's output that a reviewer should see first. Both picks are heuristic."""

from __future__ import annotations

import re

__all__ = ("NOT_DONE", "caveat_in", "failure_in")

NOT_DONE = "Not done:"
"""The prompt asks for this at the start of a line."""
_CAVEAT = re.compile(
    rf"^\W*(?:{NOT_DONE[:-1]}|failed)\W*:(?!\W*(?:nothing|none|n/a|0)\b)"
    r"|\bI(?: was| am|'m) (?:unable|not able) to\b"
    r"|\bI (?:could not|couldn't|cannot|can't|wasn't able|failed to|gave up)\b"
    r"|\bI (?:did|have)(?: not|n't) (?:do|done|finish|complete|implement)"
    r"|\b(?:do not|don't) merge\b|\bneeds? a (?:person|human)\b|\bleft (?:undone|unfinished)\b",
    re.IGNORECASE,
)
_FAILURE = re.compile(r"^\s*(?:(?:--- )?(?:FAILED|FAIL|ERROR):? \S|not ok |error(?:\[\w+\])?: )|: error[: ]")
"""How test runners and compilers name a failure."""


def caveat_in(answer: str) -> str:
    """Return the first sentence that admits to unfinished work, or ""."""
    lines = answer.replace("’", "'").split("\n")
    sentences = (
        (sentence, following)
        for line, following in zip(lines, [*lines[1:], ""], strict=True)
        for sentence in re.split(r"(?<=[.!?]) (?=[A-Z])", line)
    )
    found, following = next((each for each in sentences if _CAVEAT.search(each[0])), ("", ""))
    is_heading = found.rstrip("* ").endswith(":")
    return f"{found} {following * is_heading}".strip()


def failure_in(output: str) -> str:
    """Return the first line that names a failure, or else the last line."""
    lines = output.rstrip().split("\n")
    return next(filter(_FAILURE.search, lines), lines[-1]).strip(" =")
