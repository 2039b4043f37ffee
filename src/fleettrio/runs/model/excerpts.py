"""Pick what a reviewer should see first from an answer or from a check's output."""

import re
from collections.abc import Iterator
from typing import NamedTuple

NOT_DONE = "Not done:"
NEEDS_PERSON = "Needs a person:"
"""The prompt asks for these marks at the start of a line."""

_FENCE = re.compile(r"\s*(?:[-*+] +|\d+[.)] +)?(?P<bar>`{3,}+(?!.*`)|~{3,}+)\s*(?P<language>.*)")
_BLOCK_QUOTE = re.compile(r"\s*(?:[-*+] +|\d+[.)] +)?>")
_QUOTATION = re.compile(r'(?<!\w)"[^"]*"|“[^“”]*”|`[^`]*`')
_QUOTED_MARK = re.compile(r"""[^\w"“`]*["“`][^:"”`]+: [^"”`]+["”`],? \w""")
"""A line that is about a mark, such as: "Not done: 2" is now printed."""
_SENTENCE = re.compile(r".+?(?:[.!?] (?=[A-Z])|$)")

_NOTHING = re.compile(
    r"""
    (?: nothing | none | no | nil | n/a | 0 | nobody | no[ ]one | not[ ](?:applicable|needed|required|necessary)
      | there[ ](?:is|was)[ ]nothing | I[ ]left[ ]nothing
      | (?:everything|all)(?:[ ](?:the|tasks|parts|steps|items|requested))*(?:[ ](?:is|are|was|were))?
        [ ](?:done|completed?|finished|implemented)
    )
    (?:[ ](?:
        is | was | are | were | has[ ]been | else | more | further | at[ ]all | here | known | needed | required
      | left | remains? | remaining | outstanding | undone | unfinished | open | pending | missing | skipped | omitted
      | to[ ](?:do|be[ ]done|report) | (?:that[ ])?I(?:[ ]know|[ ]am[ ]aware|'m[ ]aware)[ ]of
      | (?:in|within|for|from)[ ](?:this[ ]|the[ ])?(?:task|scope|step) | (?:needs|requires)[ ]a[ ](?:person|human)
      | (?:work|items?|parts?|steps?|actions?|person)(?=[ ]) | (?<=remaining[ ])(?:work|items|steps)
    ))*
    (?P<remark> \W*_* | (?:[^\w\s]+_*[ ] | [—–(] | [ ][^\w\s]) (?!\d+$) .* )
    """,
    re.IGNORECASE | re.VERBOSE,
)
_EXCEPTION = re.compile(
    r"\b(?:but|except|however|(?:al)?though|besides|(?:apart|aside) from|other than)\b", re.IGNORECASE
)

_UNABLE = r"(?:(?:could|can)[ ]?not|couldn't|can't|(?:unable|(?:not|wasn't|weren't|been)[ ]able|failed)[ ]to)"
_WRITER = r"\b(?:I|we)(?:'m|'ve|[ ](?:am|are|was|were|have|had|been|still|also|just|\w+ly))*"
_CAVEAT = re.compile(
    rf"""
    {_WRITER}[ ](?:(?!been[ ]able){_UNABLE} | gave[ ]up | given[ ]up | ran[ ]out[ ]of | skipped | stubbed | blocked)\b
    | (?:not|n't)[ ](?:yet[ ])?been[ ]able[ ]to\b
    | (?:^\W*|\bbut[ ](?:was[ ])?) (?:could[ ]not|couldn't|(?:unable|not[ ]able|wasn't[ ]able)[ ]to)\b
    | (?:{_WRITER}|^\W*|\bbut)[ ]?\b(?:did|have)(?:[ ]not|n't)[ ](?:yet\b|get[ ](?:around[ ])?to\b|have[ ]time\b
        | (?:do|done|finish(?:ed)?|completed?|implement(?:ed)?|fix(?:ed)?|managed?)\b
        | (?:add|added|write|written|updated?)[ ](?:\w+[ ]){{0,2}}(?:tests?|docs|documentation|yet)\b)
    | {_WRITER}[ ]only[ ](?:implemented|finished|completed|managed|did)\b
    | \b(?:could[ ]not|couldn't)[ ]be[ ](?:done|finished|completed|implemented|fixed)\b
    | (?:\bnot|n't)[ ](?:yet[ ]|been[ ]|fully[ ])*implemented\b
    | (?:\bnot|n't)[ ](?:yet[ ](?:done|finished|complete)|(?:done|finished|complete)[ ]yet)\b
    | \b(?:partly|partially|half)[ -](?:done|finished|implemented|complete)
    | \b(?:task|work|implementation)[ ]is[ ](?:still[ ])?(?:incomplete|unfinished|not[ ](?:done|finished|complete))
    | \b(?:remains?|still[ ]needs?|yet)[ ]to[ ]be[ ](?:done|written|added|implemented|fixed)\b
    | \b(?:left|remains?)[ ](?:undone|unfinished|unimplemented)\b
    | \b(?:still|only|just|left[ ](?:\w+[ ]){{0,3}}as)[ ]a[ ](?:stub|placeholder|todo)\b
    | \b(?:tests?|checks?|build)[ ](?:is[ ]|are[ ])?still[ ]fail
    | \b(?:do[ ]not|don't)[ ]merge\b
    | \bneeds?[ ]a[ ](?:person|human)\b(?![\w-]|\W*:)
    """,
    re.IGNORECASE | re.VERBOSE,
)
_HARMLESS = re.compile(
    rf"""
    {_UNABLE}[ ](?:find|see|spot|detect|identify|think[ ]of)[ ](?:
        anything[ ](?:else|wrong)
        | (?:any[ ])?(?:other|more|further|remaining)[ ](?!ways?\b|solution|fix|option|approach|workaround)
        | any[ ](?:callers?|references?|uses?|usages?|occurrences?|regressions?|problems?|issues?)\b
    )
    | {_UNABLE}[ ](?:reproduce|trigger)[ ](?:[\w'-]+[ ]){{0,6}}
        (?:any[ ]?more|any[ ]longer|(?:after|with|since)[ ](?:the|my|this)[ ](?:fix|change|patch))
    | \b(?:nothing|none|no[ ]\w+)[ ](?:(?:is|was|were|else|here|has|been)[ ])*
        (?:left[ ]un\w+|remains?[ ](?:un\w+|to[ ]be)|needs?[ ]a[ ]\w+|still[ ]fail)
    | (?:\bnot|n't)[ ]need[ ]a[ ]\w+
    | ^\W*needs[ ]a[ ]person\W*$
    """,
    re.IGNORECASE | re.VERBOSE,
)
"""The few uses of those phrases that surely admit nothing. In doubt, a sentence is an admission."""
_LABEL = re.compile(r"\W*(?:failed|not done|unfinished|remaining work|still to do)[*_` ]*:(.*)", re.IGNORECASE)
_FAILURE = re.compile(r"^\s*(?:(?:--- )?(?:FAILED|FAIL|ERROR):? \S|not ok |error(?:\[\w+\])?: )|: error[: ]")
"""How test runners and compilers name a failure."""


class _Mark(NamedTuple):
    text: str
    lines: range


def marked(answer: str, mark: str) -> str:
    """Return what follows a mark on each line that starts with it or, if it is a heading, in the next paragraph."""
    return "\n".join(each.text for each in _marks(_lines(answer), mark) if _has_content(each.text))


def caveat_in(answer: str) -> str:
    """Return the first sentence that admits to unfinished work, or "". A part for a person does not count."""
    lines = _lines(answer.replace("’", "'"))
    for_person = {at for each in _marks(lines, NEEDS_PERSON) if _has_content(each.text) for at in each.lines}
    for at in sorted(_own_lines(lines) - for_person):
        for sentence, own_words in _sentences(lines[at]):
            is_heading = sentence.rstrip("* ").endswith(":")
            item = "".join(lines[at + 1 : at + 2]) if is_heading else ""
            label = _LABEL.match(f"{own_words} {item}")
            if _has_content(label[1]) if label else _CAVEAT.search(_HARMLESS.sub("", own_words)):
                return f"{sentence} {item}".strip()
    return ""


def admission_in(answer: str) -> str:
    """Return the `Not done:` marks, or else a sentence that admits to unfinished work, unless a mark denies any."""
    if left := marked(answer, NOT_DONE):
        return left
    is_denied = any(each.text for each in _marks(_lines(answer), NOT_DONE))
    return "" if is_denied else caveat_in(answer)


def failure_in(output: str) -> str:
    """Return the first line that names a failure, or else the last line."""
    lines = output.rstrip().split("\n")
    return next(filter(_FAILURE.search, lines), lines[-1]).strip(" =")


def _lines(answer: str) -> list[str]:
    """Split an answer, without a fence that encloses all of it."""
    lines = [line.rstrip() for line in answer.strip().split("\n")]
    return lines[1:-1] if [*_fenced_blocks(lines)] == [range(len(lines))] else lines


def _fenced_blocks(lines: list[str]) -> Iterator[range]:
    """Yield the blocks that are closed. A fence that names a language shows that the one before it was left open."""
    start, bar = 0, ""
    for at, line in enumerate(lines):
        fence = _FENCE.match(line)
        if not (fence and fence["bar"].startswith(bar)):
            continue
        if bar and not fence["language"]:
            yield range(start, at + 1)
            bar = ""
        else:
            start, bar = at, fence["bar"]


def _own_lines(lines: list[str]) -> set[int]:
    """Return the numbers of the lines that are neither fenced nor quoted."""
    fenced = {at for block in _fenced_blocks(lines) for at in block}
    return {at for at, line in enumerate(lines) if not _BLOCK_QUOTE.match(line)} - fenced


def _sentences(line: str) -> Iterator[tuple[str, str]]:
    """Yield each sentence as it is, and with its quotations blanked, unless they are the whole line."""
    blanked = _QUOTATION.sub(lambda found: "~" * len(found[0]), line)
    own_words = blanked if re.search(r"\w", blanked) else line
    for found in _SENTENCE.finditer(own_words):
        yield line[found.start() : found.end()].strip(), found[0]


def _marks(lines: list[str], mark: str) -> Iterator[_Mark]:
    for at in sorted(_own_lines(lines)):
        text = _after_mark(lines[at], mark)
        if text:
            yield _Mark(text, range(at, _end_of_item(lines, at)))
        elif text is not None:
            end = _end_of_paragraph(lines, at)
            content = (line for line in lines[at + 1 : end] if not _FENCE.match(line))
            yield _Mark("\n".join(content).strip(), range(at, end))


def _after_mark(line: str, mark: str) -> str | None:
    """Return the rest of a line that starts with the mark, and None for any other line."""
    found = re.match(rf"(?:[^\w>]|\d+[.)]|_)*+{mark[:-1]}[*_` ]*+(?::|$)[*_` ]*+(.*)", line, re.IGNORECASE)
    return found[1].strip() if found and not _QUOTED_MARK.match(line) else None


def _end_of_item(lines: list[str], start: int) -> int:
    """Return the end of the more deeply indented lines that continue a line."""
    margin = lines[start].removesuffix(lines[start].lstrip()) + " "
    return next((at for at in range(start + 1, len(lines)) if not lines[at].startswith(margin)), len(lines))


def _end_of_paragraph(lines: list[str], heading: int) -> int:
    """Return the end of the paragraph below a heading, which is empty if another heading or a mark comes first."""
    has_text = False
    for at in range(heading + 1, len(lines)):
        line = lines[at]
        is_mark = any(_after_mark(line, mark) is not None for mark in (NOT_DONE, NEEDS_PERSON))
        if is_mark or line.startswith("#") or (has_text and not line):
            return at
        has_text = bool(line)
    return len(lines)


def _has_content(text: str) -> bool:
    """Return whether the text of a mark names something, unlike "nothing was left undone"."""
    words = re.sub(r"^[\W_]+", "", text.replace("’", "'")).strip()
    nothing = _NOTHING.fullmatch(words)
    return bool(_EXCEPTION.search(nothing["remark"])) if nothing else bool(words)
