"""Pick what a reviewer should see first from an answer or from a check's output."""

import re

NOT_DONE = "Not done:"
NEEDS_PERSON = "Needs a person:"
"""The prompt asks for these marks at the start of a line."""
_NOTHING = re.compile(
    r"\W*(?:(?:nothing|none|n/a|0)(?: (?:is )?(?:else|left|remains|remaining|outstanding))?(?:\s*[^\w\s].*)?)?",
    re.IGNORECASE,
)
_CAVEAT = re.compile(
    r"^\W*failed\W*:(?!\W*(?:nothing|none|n/a|0)\b)"
    r"|\bI(?: was| am|'m) (?:unable|not able) to\b"
    r"|\bI (?:could not|couldn't|cannot|can't|wasn't able|failed to|gave up)\b"
    r"|\bI (?:did|have)(?: not|n't) (?:do|done|finish|complete|implement)"
    r"|\b(?:do not|don't) merge\b|\bneeds? a (?:person|human)\b(?!\W*:)|\bleft (?:undone|unfinished)\b",
    re.IGNORECASE,
)
_FAILURE = re.compile(r"^\s*(?:(?:--- )?(?:FAILED|FAIL|ERROR):? \S|not ok |error(?:\[\w+\])?: )|: error[: ]")
"""How test runners and compilers name a failure."""


def marked(answer: str, mark: str) -> str:
    """Return what follows a mark on each line that starts with it or, if it is a heading, in the next paragraph."""
    start = rf"^(?:[^\w\n>]|\d+\.|_)*{mark[:-1]}[*_` ]*+(?::|$)[*_` ]*+"
    found = re.findall(
        rf"{start}(?:(.+)|\s*+((?:(?!#|\W*{NEEDS_PERSON[:-1]}).+\n?)*))", answer, re.IGNORECASE | re.MULTILINE
    )
    texts = ((line or paragraph).strip() for line, paragraph in found)
    return "\n".join(text for text in texts if not _NOTHING.fullmatch(text))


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
    return (f"{found} {following}" if is_heading else found).strip()


def failure_in(output: str) -> str:
    """Return the first line that names a failure, or else the last line."""
    lines = output.rstrip().split("\n")
    return next(filter(_FAILURE.search, lines), lines[-1]).strip(" =")
