"""Find the headings and checkboxes of Markdown, outside code fences, HTML comments and front matter.

A CommonMark parser is several times slower, which every list would pay for. It also loses the headings that follow a
fence inside a fence, and plans that quote a README have many of those.
"""

from __future__ import annotations

import re
import textwrap
from dataclasses import dataclass, field
from typing import NamedTuple

__all__ = ("BOX", "MARKER", "Box", "Heading", "Outline", "read_outline")

MARKER = r"(?:[-*+•◦▪–—]|\d{1,9}[.)])"
BOX = r"(?:\\?\[ ?(?P<mark>[xX]|[^\w\s\[\]])?\ufe0f? ?\\?\](?![(\[])|(?P<sign>[☐☑☒])\ufe0f?)(?P<star>\\?\*(?=[\s\d]))?"
_BOX = re.compile(rf"(?:{MARKER}\s*)?{BOX}\s*")
_TICKS = frozenset("xX✓✔✅☑☒")
_FENCE = re.compile(rf"(?:{MARKER}\s+)?(`{{3,}}(?=[^`]*$)|~{{3,}})")
_ATX = re.compile(r"(#{1,6})(?:\s+|$)")
_UNDERLINE = re.compile(r"=+|--+")
_NOT_PROSE = re.compile(rf"{MARKER}\s|[#>|<]|[-=*_ ]+$")
_FRONT_MATTER = re.compile(r"---[ \t]*\n[\w-]+:.*\n(?:(?:[\w-]+:|[ \t#]|- ).*\n|\n)*?---[ \t]*(?:\n|\Z)")


class Heading(NamedTuple):
    """A heading, and the index of its line."""

    at: int
    level: int
    text: str


class Box(NamedTuple):
    """A checkbox, and the index of its line. An optional one is not open."""

    at: int
    indent: int
    text: str
    is_open: bool


@dataclass
class Outline:
    """The structure of a document. Positions are indexes of `lines`."""

    lines: list[str | None]
    """None stands for a line that only has a comment or front matter."""
    headings: list[Heading] = field(default_factory=list)
    boxes: list[Box] = field(default_factory=list)
    code: set[int] = field(default_factory=set)
    unclosed: int | None = None
    """The start of a fence or comment that never ends."""

    def text(self, start: int, end: int) -> str:
        return "\n".join(line for line in self.lines[start:end] if line is not None).strip()


def read_outline(source: str) -> Outline:
    """Return the structure of a text whose line endings are newlines."""
    source = textwrap.dedent(source)
    outline = _scan(source, can_nest=True)
    return outline if outline.unclosed is None else _scan(source, can_nest=False)


def _scan(source: str, *, can_nest: bool) -> Outline:
    lines = [line.rstrip() for line in source.split("\n")]
    at = matter[0].rstrip().count("\n") + 1 if (matter := _FRONT_MATTER.match(source)) else 0
    outline = Outline([*[None] * at, *lines[at:]])
    while at < len(lines):
        content = lines[at].lstrip()
        end = at
        if content.startswith("<!--"):
            end = next((later for later in range(at, len(lines)) if "-->" in lines[later]), len(lines))
            if end < len(lines):
                outline.lines[at : end + 1] = [*[None] * (end - at), lines[end].partition("-->")[2].strip() or None]
                _read_line(outline, end)
        elif fence := _FENCE.match(content):
            end = _end_of_fence(lines, at, fence[1], can_nest=can_nest)
            outline.code.update(range(at, end + 1))
        elif content:
            _read_line(outline, at)
        if end == len(lines):
            outline.unclosed = at
        at = end + 1
    return outline


def _end_of_fence(lines: list[str], start: int, fence: str, *, can_nest: bool) -> int:
    """Return the line that closes a fence. With `can_nest`, an inner fence that names a language needs its own end."""
    deepest = lines[start].expandtabs(4).index(fence) + 3
    depth = 1
    for at in range(start + 1, len(lines)):
        content = lines[at].lstrip()
        if content.startswith(fence) and _indent(lines[at]) <= deepest:
            if not (language := content.lstrip(fence[0])):
                depth -= 1
            elif can_nest and re.fullmatch(r" ?[\w+#-]+", language):
                depth += 1
            if not depth:
                return at
    return len(lines)


def _read_line(outline: Outline, at: int) -> None:
    line = outline.lines[at] or ""
    content = line.lstrip()
    if (heading := _ATX.match(content)) and _indent(line) < 4:
        content = content[heading.end() :]
        if (bare := content.rstrip("#")).endswith(" "):
            content = bare.rstrip()
        outline.headings.append(Heading(at, len(heading[1]), content))
    elif _UNDERLINE.fullmatch(line) and _is_underlined(outline, at - 1):
        outline.headings.append(Heading(at - 1, 1 if line[0] == "=" else 2, outline.text(at - 1, at)))
    if box := _BOX.match(content):
        is_open = not box["star"] and (box["mark"] or box["sign"]) not in _TICKS
        outline.boxes.append(Box(at, _indent(line), content[box.end() :], is_open))


def _is_underlined(outline: Outline, at: int) -> bool:
    """Return whether a line above `===` or `---` is a heading. Below a numbered item, `---` is only a rule."""
    is_numbered = at >= 0 and re.match(r"\d+\. ", outline.lines[at] or "") and outline.lines[at + 1] != "---"
    return bool(is_numbered or _is_prose(outline, at)) and not _is_prose(outline, at - 1)


def _is_prose(outline: Outline, at: int) -> bool:
    line = outline.lines[at] if at >= 0 and at not in outline.code else None
    return bool(line and not line[0].isspace() and not _NOT_PROSE.match(line))


def _indent(line: str) -> int:
    return len(line[: len(line) - len(line.lstrip())].expandtabs(4))
