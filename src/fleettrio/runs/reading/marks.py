"""Recognise the words with which people say that something is finished, excluded, or only a remark."""

import re

_TITLE = r"(?i)[\W\d]*(?:{})(?: \(.*\))?\W*$"
_EXCLUDED = r"out.of.scope|non.?goals|not (?:doing|planned|in scope)|won.?t (?:do|fix)|deferred|postponed|cancell?ed"
EXCLUDED = re.compile(_TITLE.format(_EXCLUDED))
NO_WORK = re.compile(_TITLE.format(rf"{_EXCLUDED}|(?:acceptance|success) criteria|(?:definition of )?done|completed"))
"""The headings whose items are no tasks, even if they have checkboxes."""
ASIDE = re.compile(
    _TITLE.format(
        r"(?:\w+ )?(?:notes?|context|goals?|requirements|rules|questions)|background|current state|constraints|risks"
        r"|assumptions|considerations|references|verification|test plan"
    )
)
"""The headings whose items alone do not make a file a list of tasks."""
_DONE = r"(?:DONE|COMPLETED?)"
_DATE = r"(?:\W{1,3}\d{4}-\d\d-\d\d)?"
_MARK = re.compile(
    rf"(?:✅[\W_]{{0,4}}(?i:{_DONE})?{_DATE}\)?|[(\[](?i:{_DONE}){_DATE}[)\]]|\b{_DONE}{_DATE})[*_ !.]*$"
)
_NO_MARK = re.compile(
    r"(?i)(?:\b(?:not|yet|to|as|is|are|(?-i:an?)|and|or|of|if|when|until|with|state|status|half|almost|mostly|nearly"
    r"|part(?:ly|ial|ially)|\d+/\d+) |[%`'\"/] ?)$"
)
"""What precedes a mark that is part of a sentence, or only half true."""
_STATUS = re.compile(rf"(?i)(?:- )?status: *(?:{_DONE})?{_DATE}|(?:{_DONE})?{_DATE}")


def without_mark(title: str) -> str:
    """Return a title without the mark at its end that says that it is finished."""
    if not (found := _MARK.search(title[-60:])):
        return title
    rest = title[: -len(found[0])]
    is_bare = found[0][0].isalpha() or found[0] == "✅"
    is_shouted = rest.isupper() and re.search(r"\w \w", rest[-2:] + found[0][0])
    return title if is_shouted or (is_bare and _NO_MARK.search(rest[-30:])) else rest.rstrip(" -–—:(*_[")


def is_status(line: str) -> bool:
    """Return whether a line only says that a step is finished."""
    words = re.sub(r"[*_>()\[\].!✅\ufe0f]", "", re.sub(r"^ *[*+] ", "- ", line[:80])).strip()
    return bool(_STATUS.fullmatch(words) and re.search(rf"(?i)✅|{_DONE}", line))
