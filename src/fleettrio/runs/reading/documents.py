"""Read a plan in Markdown, whose tasks are numbered checkboxes (`steps`) or headings (`sections`)."""

from __future__ import annotations

import bisect
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from fleettrio.runs.reading.graph import Entry, Reading, in_sequence, named, plan_error, plan_item, words_of
from fleettrio.runs.reading.outline import BOX, MARKER, Box, Outline, read_outline
from fleettrio.runs.reading.task_file import Item, as_title
from fleettrio.schema.runs import MAX_TEXT

__all__ = ("read_document",)

_DECORATION = re.compile(r"(?::\w+:|\[[xX]\]|[\W_])*")
_NUMBER = r"#?[a-z]?-?\d+[a-z]?(?:\.\d+[a-z]?)*"
_KIND = re.compile(rf"(?i)(task|step|phase)\s+{_NUMBER}|\d+[a-z]?\\?\.(?!\d)")
_KIND_WORD = r"((?i:task|step|phase|fase|faza|фаза|阶段|階段|フェーズ))"
"""Includes translations of "phase". Other words, as in `Sprint 1`, also head the parts of a flat list."""
_OTHER_KIND = re.compile(rf"\W*(?:(?i:final) {_KIND_WORD}|{_KIND_WORD}(?: ?\d+| [A-Z]))\b")
_OTHER_NUMBER = re.compile(r"\d+[):]")
_TOOL_FORMS = (
    (re.compile(r"(?i)task (?:\d+|[a-z])\b"), re.compile(r"\**Step 1\b"), 1),  # superpowers
    (_OTHER_KIND, re.compile(r"\**T\d{3}\b"), 2),  # spec-kit
    (_OTHER_NUMBER, re.compile(r"\**\d+\.1\b"), 2),  # OpenSpec
)
"""A heading, its first box, and how many such sections prove that a tool has written the file."""
_STEP = re.compile(r"[*_]*(\d+)[a-z]?\\?\.(?!\d)")
_SUBSTEP = re.compile(r"[*_]*(\d+)[a-z]?\.\d")
_REQUIREMENTS = re.compile(rf"\s*(?:{MARKER}\s+)?(?:\\?_|\*)(?:Requirements:|[^\W_]+ ?[:：] ?\d+\.\d)")
"""Kiro writes this word in the user's language."""
_LAYOUT = re.compile(rf"[\s>#]*(?:{MARKER}(?:\s+|(?=\[)))?(?:{BOX})?\s*")
_LABEL = re.compile(rf"(?i)[*_]*(?:(?:task|step|phase)\s+{_NUMBER}|\d+[a-z]?(?:\\?\.\d*[a-z]?)+)")
_MAY_BE_PLAN = re.compile(r"(?im)^[ \t]*#.*(?:task|step|phase|\d[a-z]?\\?\.)|^(?:=|--)|[\]☐☑☒][\s\\*_\ufe0f]*T?\d")
"""A task's heading, an underline or a numbered box. Most lists have none, and are spared the search for structure."""
_NOT_WORDS = re.compile(r"\bT\d{3}[a-z]?\b|\*\*|[✅✓✔\ufe0f]")
"""spec-kit's numbers, which also occur in sentences, emphasis, and the ticks that people add to a line."""


class _Section(NamedTuple):
    """A heading, with everything up to the next one of its level or above."""

    start: int
    end: int
    level: int
    title: str
    kind: str
    boxes: range

    @property
    def is_task(self) -> bool:
        return self.kind in ("task", "step") or bool(self.kind and self.boxes)


class _Part(NamedTuple):
    """The start of a task, and the end that it has if no other task follows."""

    start: int
    end: int
    title: str


def read_document(source: str, path: str) -> Reading | None:
    """Return the plan that a text is, or None if it is a list. Raises `TaskFileError`."""
    if not _MAY_BE_PLAN.search(source):
        return None
    outline = read_outline(source)
    sections = _sections(outline)
    reading = Reading("steps")
    if not (parts := _steps(outline)):
        reading.format = "sections"
        parts = _task_sections(outline, sections, reading.warnings)
    if not parts:
        return None
    first = parts[0].start
    end = parts[-1].end
    if outside := [str(box.at + 1) for box in outline.boxes if box.is_open and not first <= box.at < end]:
        reading.warnings.append(f"no task has the open checkbox at line {named(outside)}")
    if outline.unclosed is not None:
        reading.warnings.append(
            f"line {outline.unclosed + 1} opens a block that never ends, so no task starts below it"
        )
    reading.entries = in_sequence(_entries(outline, sections, parts, path))
    return reading


def _steps(outline: Outline) -> list[_Part]:
    steps: list[Box] = []
    last = 0  # the last line that is known to belong to a step
    number = ""
    has_substeps = False
    for box in outline.boxes:
        if box.indent < 2 and (step := _STEP.match(box.text)):
            steps.append(box)
            number = step[1]
            last = box.at
        elif steps and (substep := _SUBSTEP.match(box.text)) and substep[1] == number:
            has_substeps = True
            last = box.at
    if not steps:
        return []
    prose = (outline.lines[at] or "" for at in range(steps[0].at, len(outline.lines)) if at not in outline.code)
    if not has_substeps and not any(map(_REQUIREMENTS.match, prose)):
        return []
    starts = [*(heading.at for heading in outline.headings), len(outline.lines)]
    ends = [starts[bisect.bisect(starts, at)] for at in (*(step.at for step in steps[:-1]), last)]
    return [_Part(step.at, end, _plain(step.text)) for step, end in zip(steps, ends, strict=True)]


def _task_sections(outline: Outline, sections: list[_Section], warnings: list[str]) -> list[_Part]:
    if not (first := _first_task(outline, sections) or _first_by_boxes(outline, sections)):
        phases = [section for section in sections if section.kind == "phase"]
        if len(phases) > len({section.level for section in phases}):
            empty = next((section for section in phases if not section.boxes), phases[0])
            problem = "starts a phase without a checkbox, so the file seems to be a design and not its tasks"
            raise plan_error(empty.start + 1, problem, 'name the file of tasks, give each phase a "- [ ]" item')
        return []
    parts: list[_Part] = []
    skipped: dict[str, list[str]] = {}
    for section in map(_with_other_kind, sections):
        is_task = section.boxes or (section.is_task and section.kind == first.kind)
        if is_task and section.level == first.level and section.start >= first.start:
            parts.append(_Part(section.start, section.end, section.title))
        elif section.kind == first.kind and first.kind not in ("", "number"):
            is_inside = parts and section.start < parts[-1].end
            is_title = section.start < first.start < section.end
            if not is_inside and not is_title:
                reason = "has no checkbox" if section.level == first.level else "has another level than the tasks"
                skipped.setdefault(reason, []).append(str(section.start + 1))
    warnings += [
        f"the heading at line {named(lines)} {reason}, so it is not a task" for reason, lines in skipped.items()
    ]
    return parts


def _first_task(outline: Outline, sections: list[_Section]) -> _Section | None:
    candidates = [section for section in sections if section.is_task]
    counts = Counter((section.level, section.kind) for section in candidates)
    paired = (section for section in candidates if counts[section.level, section.kind] > 1)
    numbered = (
        section
        for section in candidates
        if section.kind == "number" and any(_SUBSTEP.match(outline.boxes[at].text) for at in section.boxes)
    )
    return next(paired, None) or next(numbered, None)


def _first_by_boxes(outline: Outline, sections: list[_Section]) -> _Section | None:
    """Return the first task of a plan whose headings alone could be those of a list."""
    with_boxes = [(section, outline.boxes[section.boxes[0]].text) for section in sections if section.boxes]
    for heading, box, needed in _TOOL_FORMS:
        found = [section for section, text in with_boxes if heading.match(section.title) and box.match(text)]
        counts = Counter(section.level for section in found)
        if first := next((section for section in found if counts[section.level] >= needed), None):
            return _with_other_kind(first)
    return None


def _with_other_kind(section: _Section) -> _Section:
    """Recognise `Final Task`, `Task B` and `Fase 2`, which count only once the file is known to be a plan."""
    found = _OTHER_KIND.match(section.title)
    return section._replace(kind=(found[1] or found[2]).lower()) if found else section


def _sections(outline: Outline) -> list[_Section]:
    sections = []
    ends = [len(outline.lines)] * 7  # for each level
    for start, level, text in reversed(outline.headings):
        title = _plain(text)
        kind = (found[1] or "number").lower() if (found := _KIND.match(title)) else ""
        sections.append(_Section(start, ends[level], level, title, kind, _boxes(outline, start, ends[level])))
        ends[level:] = [start] * (7 - level)
    return sections[::-1]


def _boxes(outline: Outline, start: int, end: int) -> range:
    """Return the indexes of the boxes between two lines."""
    return range(bisect.bisect(outline.boxes, (start,)), bisect.bisect(outline.boxes, (end,)))


def _plain(text: str) -> str:
    """Return a heading or an item without emphasis, and without the symbols before its number."""
    text = re.sub(r"\*\*|\\(?=\.)", "", text)
    start = found.end() if (found := _DECORATION.match(text)) else 0
    if not _KIND.match(text, start):
        return text
    closer = text[start - 1 : start] if text[start - 1 : start] in ("*", "_") else ""
    return text[start:].rstrip(closer)


def _entries(outline: Outline, sections: list[_Section], parts: list[_Part], path: str) -> Iterator[Entry]:
    context = outline.text(0, parts[0].start)
    ends = [*(part.start for part in parts[1:]), parts[-1].end]
    for part, end, below in zip(parts, ends, _shared_texts(outline, sections, parts), strict=True):
        boxes = [outline.boxes[at] for at in _boxes(outline, part.start, end)]
        own_end = min(part.end, end)
        # What stands between two sections would change a key as soon as a task is added below the last one.
        own = [*range(part.start + 1, own_end), *(box.at for box in boxes if box.at >= own_end)]
        words = _words(outline, part.title, own)
        if boxes and not any(box.is_open for box in boxes):
            yield Entry(Item(part.start + 1, ""), part.title, words, "finished")
        else:
            item = plan_item(part.start + 1, outline.text(part.start, end), context, path)
            yield Entry(item._replace(below="\n\n".join(below)), _title(outline, part.title, own), words)


def _shared_texts(outline: Outline, sections: list[_Section], parts: list[_Part]) -> list[list[str]]:
    """Return for each task the texts between and below the tasks that apply to it, from its innermost section outwards.

    The text under a heading applies to the tasks of the nearest section that has any.
    """
    starts = [part.start for part in parts]
    stops = sorted({*starts, *(heading.at for heading in outline.headings), len(outline.lines)})
    scopes = [range(len(parts))] * 7  # for each level
    texts = defaultdict[range, list[str]](list)
    for section in sections:
        inside = range(bisect.bisect_left(starts, section.start), bisect.bisect_left(starts, section.end))
        scopes[section.level :] = [inside or scopes[section.level - 1]] * (7 - section.level)
        count = bisect.bisect(starts, section.start)
        end = stops[bisect.bisect(stops, section.start)]
        is_outside = count and section.start >= parts[count - 1].end
        if is_outside and (count == len(parts) or not _boxes(outline, section.start, end)):  # else the task's own
            texts[scopes[-1]] += _unticked_lines(outline, section.start, end)
    shared: list[list[str]] = [[] for _ in parts]
    for scope in sorted(texts, key=len):
        if "\n" in (text := "\n".join(texts[scope]).strip()[:MAX_TEXT]):  # more than a heading
            for at in scope:
                shared[at].append(text)
    return shared


def _unticked_lines(outline: Outline, start: int, end: int) -> Iterator[str]:
    """Yield the lines outside comments and ticked items."""
    boxes = (outline.boxes[at] for at in _boxes(outline, start, end))
    ticked = {box.at: " " * (box.indent + 1) for box in boxes if not box.is_open}
    indent = ""  # of the further lines of a ticked item
    for at, line in enumerate(outline.lines[start:end], start):
        if line and not (indent and line.expandtabs(4).startswith(indent)):
            indent = ticked.get(at, "")
        if line is not None and not indent:
            yield line


def _title(outline: Outline, title: str, own: list[int]) -> str:
    """Return the title, with the first line of the text if it is only a number."""
    if re.search(r"\w", _without_label(title)):
        return as_title(title)
    lines = (_without_layout(outline.lines[at] or "") for at in own if at not in outline.code)
    first = next((line for line in lines if any(map(str.isalnum, line))), "")
    return as_title(f"{title} {_plain(first)}")


def _words(outline: Outline, title: str, own: list[int]) -> str:
    """Return a task without its ticks, numbers and layout."""
    label = None if _KIND.match(title) else _OTHER_KIND.match(title) or _OTHER_NUMBER.match(title)
    words = [title[label.end() :] if label else _without_label(_without_layout(title))]
    for at in own:
        line = outline.lines[at] or ""
        if at in outline.code:
            words.append(line)
        elif line.strip("-=*_ "):
            content = _without_layout(line)
            is_numbered = re.search(r"[#\]]|\*\*", line[: len(line) - len(content) + 2])  # a heading, a box or a label
            words.append(_without_label(content) if is_numbered else content)
    return words_of(_NOT_WORDS.sub("", "\n".join(words)))


def _without_layout(line: str) -> str:
    return _LAYOUT.sub("", line, count=1)


def _without_label(text: str) -> str:
    return text[label.end() :] if (label := _LABEL.match(text)) else text
