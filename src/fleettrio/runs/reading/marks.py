"""Recognise the words with which people say that something is finished, excluded, or only a remark."""

import re

_MAX_TITLE = 500
"""The patterns of a remark would take long on a much longer one."""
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
_WITHDRAWN = r"skipped|cancell?ed|withdrawn|deferred|postponed|out of scope|won.?t (?:do|fix)|not (?:needed|required)"
_GONE = rf"(?:{_WITHDRAWN}|dropped|removed|obsolete|superseded|abandoned|n/a)"
"""The further words also describe what a task is about, so they count only where they stand out."""
_REASON = r"(?: *[-–—:] .*| (?:to|by|in|until|for|because|now)\b.*)?"
_REMARK = re.compile(r"[(\[]([^()\[\]]{1,200})[)\]](?![(\[])")
_LAST_PART = re.compile(r"(?:[-–—] |[❌🚫⛔⏭]\W*)(?=([A-Z].*))")
_STRUCK = re.compile(r"[*_]*(?:~~(?:(?!~~).)+~~[ :]*|<(?:del|s)>[^<]+</(?:del|s)>)+(.*)")
_AFTER_STRIKE = re.compile(rf"(?i)\W*(?:$|(?:{_GONE}|{_DONE}|skip|moved|merged|duplicate|no longer)\b)")
_WITHDRAWN_STATUS = re.compile(
    rf"(?i:\W*status\W*{_GONE}\b{_REASON})\W*|(?![-+ ])\W*(?:SKIPPED|CANCELL?ED)(?:\W*|: .*)"
)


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


def is_struck(title: str) -> bool:
    """Return whether a title is struck through, and not replaced by other words."""
    found = _STRUCK.fullmatch(title)
    return bool(found and _AFTER_STRIKE.match(found[1]))


def is_withdrawn(title: str) -> bool:
    """Return whether a step's title has a remark such as `(cancelled)` or `- SKIPPED`."""
    title = title[-_MAX_TITLE:]
    remarks = _REMARK.findall(title)
    if any(re.fullmatch(rf"(?i)(?:{_WITHDRAWN}){_REASON}", remark) for remark in remarks):
        return True
    for remark in (*remarks, *_LAST_PART.findall(title)):
        found = re.fullmatch(rf"(?i)({_GONE})(?:{_REASON}| \(.*\))\W*", remark)
        if found and found[1].isupper():
            return True
    rest = re.sub(r"SKIPPED$| [-–—] [Ss]kipped$", "", title)
    return rest != title and not rest.isupper() and not _NO_MARK.search(rest[-30:])


def is_withdrawn_status(line: str) -> bool:
    """Return whether a line only says that a step is not to be done."""
    return bool(_WITHDRAWN_STATUS.fullmatch(line.replace("*", "")))
