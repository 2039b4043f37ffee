"""Find the structure of Markdown: its headings and checkboxes, and the lines that are only quoted."""

import bisect
import itertools
import re
import textwrap
from collections.abc import Container, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from markdown_it import MarkdownIt
from markdown_it.rules_block import StateBlock
from markdown_it.token import Token

from fleettrio._util.usertext import strip_invisible
from fleettrio.runs.reading.graph import named, warning
from fleettrio.runs.reading.marks import ASIDE, NO_WORK, is_struck
from fleettrio.runs.reading.task_file import FENCE, ITEM, TaskFileError

MARKER = r"(?:[-*+•◦▪–—]|\d{1,9}[.)])"
BOX = (
    r"(?:\\?\[\s?(?P<mark>[xX]|[^\w\s\[\]])?\ufe0f?\s?\\?\](?![(\[])|(?P<sign>[☐☑☒])\ufe0f?)(?P<star>\\?\*(?=[\s\d]))?"
)
_BOX = re.compile(rf"(?:{MARKER}\s+){{0,3}}{MARKER}?{BOX}\s*")
_TICKS = frozenset("xX✓✔✅☑☒")
_OPENER = re.compile(rf" *(?:{MARKER}\s+)?({FENCE.pattern})")
_FRONT_MATTER = re.compile(r"---[ \t]*\n[a-z][\w-]*:.*\n(?:(?:[\w-]+:|[ \t#]|- ).*\n|\n)*?---[ \t]*(?:\n|\Z)")
_NUMBERED_SETEXT = re.compile(r"(?m)^(\d+)(?=\. .*\n(?:=+|-{4,})$)")
_ENDED_HTML = re.compile(r"(?m)^ *(?=<[^!])(?!<pre)(?:.*</(?!pre|script|style|textarea)\w+>|<(?:img|br|hr)\b.*>)$")
"""People leave no empty line below this, and do not mean to quote what follows."""
_PARSER = MarkdownIt("commonmark").disable("reference")


class Heading(NamedTuple):
    """A heading, and the index of its line."""

    at: int
    level: int
    text: str


class Box(NamedTuple):
    """A checkbox, and the index of its line. One that is optional or struck through is not open."""

    at: int
    indent: int
    text: str
    is_open: bool


@dataclass
class Outline:
    """The structure of a document. Positions are indexes of `lines`."""

    matter: str
    lines: list[str | None]
    """None stands for a line that only has a comment or front matter."""
    headings: list[Heading] = field(default_factory=list)
    boxes: list[Box] = field(default_factory=list)
    code: set[int] = field(default_factory=set)
    """The fenced lines."""
    quoted: dict[int, str] = field(default_factory=dict)
    """The lines of indented code and of HTML, each with the kind of its block."""
    unclosed: int | None = None
    """The start of a fence or comment that never ends."""

    def text(self, start: int, end: int) -> str:
        return "\n".join(line for line in self.lines[start:end] if line is not None).strip()

    def boxes_in(self, start: int, end: int) -> list[Box]:
        return self.boxes[bisect.bisect(self.boxes, (start,)) : bisect.bisect(self.boxes, (end,))]

    def first_lines(self, start: int, end: int) -> list[int]:
        """Return those of the first three lines of text below a title that are not quoted."""
        lines = (at for at in range(start + 1, end) if self.lines[at])
        return [at for at in itertools.islice(lines, 3) if at not in self.code and at not in self.quoted]

    def ends(self) -> list[int]:
        """Return where each heading's section ends: at the next one of its level or above."""
        following = [len(self.lines)] * 7  # for each level
        ends = []
        for at, level, _ in reversed(self.headings):
            ends.append(following[level])
            following[level:] = [at] * (7 - level)
        return ends[::-1]

    def lines_under(self, titles: Sequence[re.Pattern[str]], tasks: set[int]) -> set[int]:
        """Return the lines of the sections with one of these titles, unless they have a line of `tasks`."""
        sections = zip(self.headings, self.ends(), strict=True)
        found = (range(each.at, end) for each, end in sections if any(title.match(each.text) for title in titles))
        return {at for lines in found if tasks.isdisjoint(lines) for at in lines}

    def check_boxes(self, sent: set[int], excluded: Container[int]) -> list[str]:
        """Refuse an open box that no task has, or return a warning if the file says that it is no work.

        `sent` has the lines of the tasks, and `excluded` those that are no work under any heading. A quoted
        box may be meant too. Raises `TaskFileError`.
        """
        lines = ((at, line) for at, line in enumerate(self.lines) if line and at not in self.code)
        quoted = (_box(at, line.lstrip("> ")) for at, line in lines if at in self.quoted or line.lstrip()[0] == ">")
        boxes = (*self.boxes, *filter(None, quoted))
        unsent = sorted(box.at for box in boxes if box.is_open and box.at not in sent)
        no_work = self.lines_under((NO_WORK, ASIDE), sent) if unsent else set()
        if lost := [at + 1 for at in unsent if at not in no_work and at not in excluded]:
            others = f"; also at line {named([*map(str, lost[1:])])}" if lost[1:] else ""
            hint = 'move it into a task, tick it, or put it under a heading such as "Notes" or "Out of scope"'
            raise TaskFileError(lost[0], f"has an open checkbox that no task has{others}", hint)
        return warning("no task has the open checkbox at line", [str(at + 1) for at in unsent])


class _State(StateBlock):
    """Keeps only the tokens that an outline needs, since a long list has five for each line."""

    def push(self, ttype: str, tag: str, nesting: Literal[-1, 0, 1]) -> Token:
        token = super().push(ttype, tag, nesting)
        if ttype == "inline" and len(self.tokens) > 1 and self.tokens[-2].children is None:
            self.tokens[-2].children = [token]
        if ttype not in ("heading_open", "fence", "code_block", "html_block"):
            self.tokens.pop()
        return token


def read_outline(source: str, *, is_list: bool = False) -> Outline:
    """Return the structure of a text whose line endings are newlines. If it `is_list`, no item is indented code."""
    source = textwrap.dedent(source)
    matter = found[0] if (found := _FRONT_MATTER.match(source)) else ""
    skipped = len(matter.splitlines())
    raw = [""] * skipped + [line.rstrip() for line in source[len(matter) :].split("\n")]
    lines = [" " * _indent(line) + line.lstrip() if strip_invisible(line) else "" for line in raw]
    outline = Outline(matter, [])
    text = "\n".join(_with_empty_fences(lines, outline.code))
    state = _State(_ENDED_HTML.sub("", _NUMBERED_SETEXT.sub(r"\1\\", text)) + "\n", _PARSER, {}, [])
    _PARSER.block.tokenize(state, 0, state.lineMax)
    below_heading = state.skipEmptyLines(0)
    for token in state.tokens:
        start, end = token.map or (0, 0)
        if token.type == "fence":
            outline.code.update(range(start, end))
            if end == state.lineMax and token.content.count("\n") == end - start - 1:
                outline.unclosed = start
        elif token.type == "heading_open":
            title = "".join(child.content for child in token.children or ())
            is_underlined = end == start + 2 and lines[start][0] != " " and not ITEM.match(title)
            if is_underlined or (end == start + 1 and re.match(r" {0,3}#", lines[start])):
                outline.headings.append(Heading(start, int(token.tag[1]), title))
            below_heading = state.skipEmptyLines(end)
        elif not (ITEM.match(lines[start]) and (is_list or (start == below_heading and _has_work(lines[start:end])))):
            outline.quoted |= dict.fromkeys(range(start, end), token.type)
    outline.lines = [None if at < skipped else raw[at] if at in outline.code else line for at, line in enumerate(lines)]
    _remove_comments(outline)
    outline.headings = [heading for heading in outline.headings if outline.lines[heading.at]]
    texts = dict(enumerate(outline.lines)) | {heading.at: heading.text for heading in outline.headings}
    prose = (at for at in texts if at not in outline.code and at not in outline.quoted)
    outline.boxes = [box for at in prose if (box := _box(at, texts[at]))]
    return outline


def _has_work(lines: list[str]) -> bool:
    """Return whether indented items are not all ticked. Right below a heading, they are then a list and not code."""
    return {box.is_open for line in lines if (box := _box(0, line))} != {False}


def _with_empty_fences(lines: list[str], code: set[int]) -> list[str]:
    """Hide what is fenced from the parser, and add it to `code`, unless the fences are unbalanced.

    People do not indent what they paste into an item's fence. And a fence that names a language nests in an open one.
    """
    hidden = {}
    depth = column = 0
    fence = ""
    for at, line in enumerate(lines):
        if depth:
            if line.lstrip().startswith(fence) and _indent(line) <= column + 3:
                language = line.lstrip().lstrip(fence[0])
                depth += bool(re.fullmatch(r" ?[\w+#-]+", language)) - (not language)
            hidden[at] = "" if depth else " " * column + fence
        elif opener := _OPENER.match(line):
            depth, column, fence, hidden[at] = 1, opener.start(1), opener[1], line
    if depth:
        return lines
    code.update(hidden)
    return [hidden.get(at, line) for at, line in enumerate(lines)]


def _remove_comments(outline: Outline) -> None:
    """Remove the comments that start a line. One that never ends is only quoted, so that no text is lost."""
    inside: list[int] = []
    for at, line in enumerate(outline.lines):
        if inside or (line and at not in outline.code and line.lstrip().startswith("<!--")):
            inside.append(at)
            _, end, rest = (line or "").partition("-->")
            if end:
                outline.lines[inside[0] : at + 1] = [*[None] * (len(inside) - 1), rest.strip() or None]
                outline.quoted.pop(at, None)
                inside = []
    if inside:
        outline.unclosed = inside[0]
        outline.quoted |= dict.fromkeys(inside, "html_block")


def _box(at: int, line: str | None) -> Box | None:
    if not (line and (box := _BOX.match(line, _indent(line)))):
        return None
    text = line[box.end() :]
    is_closed = box["star"] or (box["mark"] or box["sign"]) in _TICKS or is_struck(text)
    return Box(at, _indent(line), text, not is_closed)


def _indent(line: str) -> int:
    return len(line[: len(line) - len(line.lstrip())].expandtabs(4))
