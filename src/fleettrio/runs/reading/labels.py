"""Find the steps of a plan by their labels: numbered checkboxes (`steps`) or headings (`sections`)."""

import bisect
import itertools
import re
from collections import Counter
from typing import NamedTuple

from fleettrio.runs.reading.outline import MARKER, Outline
from fleettrio.runs.reading.task_file import Unclear

_DECORATION = re.compile(r"(?::\w+:|\[(?:[xX]|SKIPPED|CANCELL?ED)\]|[\W_])*")
_NUMBER = r"#?[a-z]?-?\d+[a-z]?(?:\.\d+[a-z]?)*"
_KIND = re.compile(rf"(?i)(task|step|phase)\s+{_NUMBER}|\d+[a-z]?\\?\.(?!\d)")
_KIND_WORD = r"((?i:task|step|phase|fase|faza|фаза|阶段|階段|フェーズ))"
_OTHER_KIND = re.compile(rf"\W*(?:(?i:final) {_KIND_WORD}|{_KIND_WORD}(?: ?\d+| [A-Z]))\b")
"""`Final Task`, `Task B` and `Fase 2`, which count only once the file is known to be a plan."""
_OTHER_NUMBER = re.compile(r"\d+[):]")
_ANY_KIND = re.compile(
    r"\W*(?!P\d)((?:[^\W\d_]+ )?[^\W\d_][^\s\d#:,(-]*?|(?=\d+[^\W\da-z]))[\s#-]?"
    r"(\d+[a-z]?(?:\.\d+)*(?!\.?\d)|[一二三四五六七八九十]+|(?<= )[IVX]{1,4}|(?<=ase )[A-Z])([^\W\da-z]*)"
    r"(?: \([^()]{1,40}\))?\s?[-–—:：.)、](?=\W*\w)"
)
"""A word, a number and punctuation before a title, in any language. Without those, `Sprint 1` heads part of a list."""
_BOX_LABELS = (re.compile(r"\**Step 1\b"), re.compile(r"[*\[]*T\d{3}\b"), re.compile(r"\**\d+\.1\b"))
_TOOL_FORMS = ((re.compile(r"(?i)task (?:\d+|[a-z])\b"), 1), (_OTHER_KIND, 2), (_OTHER_NUMBER, 2))
"""For superpowers, spec-kit and OpenSpec: a heading, and how many of them with the box's label prove the tool."""
_STEP = re.compile(r"[*_]*(\d{1,9})[a-z]?\\?\.(?!\d)")
_ITEM_NUMBER = re.compile(r"^(?:- (?=\d+\. )|(?:- \[.\] )?(?=\d+\.0 ))(\d+)\.0? ")
_SUBSTEP = re.compile(r"[*_]*(\d{1,9})[a-z]?\.\d")
_REQUIREMENTS = re.compile(rf"\s*(?:{MARKER}\s+)?(?:\\?_|\*)(?:Requirements:|[^\W_]+ ?[:：] ?\d+\.\d)")
"""Kiro writes this word in the user's language."""
LABEL = re.compile(rf"(?i)[*_]*(?:(?:task|step|phase)\s+{_NUMBER}|\d+[a-z]?(?:\\?\.\d*[a-z]?)+)")


class Part(NamedTuple):
    """The start of a step, and the end that it has if no other step follows."""

    start: int
    end: int
    title: str
    label: int = 0
    """The length of a label in the title that `LABEL` does not match."""
    is_step: bool = True
    """False for a section below the last step that only has checkboxes in common with the steps."""


class Steps(NamedTuple):
    """Where the steps of a plan are."""

    format: str
    parts: list[Part]


class Section(NamedTuple):
    """A heading with its lines. `kind` is the word of its label, or `number`, or empty."""

    start: int
    end: int
    level: int
    title: str
    kind: str
    box: str | None
    """The text of its first checkbox."""

    @property
    def is_task(self) -> bool:
        return self.kind in ("task", "step") or bool(self.kind and self.box is not None)

    @property
    def label(self) -> str:
        """Such as `phase 2`."""
        found = _KIND.match(self.title) or _OTHER_KIND.match(self.title)
        return found[0].lower() if found else ""

    @property
    def part(self) -> Part:
        title = self.title
        other = None if _KIND.match(title) else _OTHER_KIND.match(title) or _OTHER_NUMBER.match(title)
        return Part(self.start, self.end, title, other.end() if other else 0)


def by_tool(outline: Outline) -> Steps | None:
    """Return the steps of a plan in the form that Kiro, spec-kit, OpenSpec or superpowers write."""
    if boxes := _numbered(outline, are_boxes=True):
        earlier = [part for part in _numbered(outline, are_boxes=False) if part.start < boxes[0].start]
        return Steps("steps", [*earlier, *boxes])
    sections = _sections(outline)
    first = _first_sibling([section for section in sections if section.is_task])
    first = first or next((each for each in sections if each.kind == "number" and _has_substep(outline, each)), None)
    for (heading, needed), label in zip(_TOOL_FORMS, _BOX_LABELS, strict=True):
        found = (each for each in sections if heading.match(each.title) and label.match(each.box or ""))
        first = first or _first_sibling([each._replace(kind="") for each in found], needed)
    sections = [*map(_with_other_kind, sections)]
    return first and _steps_from(next(each for each in sections if each.start == first.start), sections)


def by_labels(outline: Outline) -> Steps | None:
    """Return the steps of a plan with other labels. Raises `Unclear` if they do not cover its work."""
    sections = [*map(_with_any_kind, _sections(outline))]
    if first := _first_sibling([each for each in sections if each.kind and each.box is not None]):
        steps = _all_from(first, sections)
    elif parts := _labelled_boxes(outline) or _numbered(outline, are_boxes=False):
        steps = Steps("steps", parts)
    elif (first := _first_sibling([each for each in sections if each.kind])) and (
        first.kind != "number" or all(each.box is None for each in sections if each.kind)
    ):
        raise Unclear(0, "its numbered headings lack checkboxes")
    elif sum(bool(line and line[:2] == line[-2:] == "**" and _ANY_KIND.match(line)) for line in outline.lines) > 1:
        raise Unclear(0, "its steps are bold lines, and not headings")
    else:
        return None
    if box := next((box for box in outline.boxes if box.is_open and box.at < steps.parts[0].start), None):
        raise Unclear(box.at + 1, "has an open checkbox above the first step")
    return steps


def by_headings(outline: Outline) -> Steps | None:
    """Return the numbered headings of a document as steps."""
    sections = [_with_other_kind(_with_any_kind(each)) for each in _sections(outline)]
    sections = [each._replace(kind="number") if _OTHER_NUMBER.match(each.title) else each for each in sections]
    first = _first_sibling([each for each in sections if each.kind not in ("", "number")])
    first = first or _first_sibling([each for each in sections if each.kind])
    return first and _all_from(first, sections)


def labelled_sections(outline: Outline) -> list[Section]:
    """Return the sections whose heading has a label such as `Phase 1`, or a number."""
    return [each for each in map(_with_other_kind, _sections(outline)) if each.kind]


def plain(text: str) -> str:
    """Return a heading or an item without emphasis, and without the symbols before its number."""
    text = re.sub(r"\*\*|\\(?=\.)", "", text)
    start = found.end() if (found := _DECORATION.match(text)) else 0
    if not _KIND.match(text, start):
        return text
    closer = text[start - 1 : start] if text[start - 1 : start] in ("*", "_") else ""
    return text[start:].rstrip(closer)


def _numbered(outline: Outline, *, are_boxes: bool) -> list[Part]:
    """Return the numbered top-level boxes or items, if one holds a box such as `1.1` or names its requirements."""
    boxes = {box.at: box for box in outline.boxes}
    steps: dict[int, str] = {}
    number = last = 0
    has_requirements = False
    for at, line in ((at, line) for at, line in enumerate(outline.lines) if line and at not in outline.code):
        box = boxes.get(at)
        text = (box.text if box and box.indent < 2 else "") if are_boxes else _ITEM_NUMBER.sub(r"\1. ", line)
        if step := _STEP.match(text):
            if not are_boxes and int(step[1]) <= number:  # another list
                if last:
                    break
                steps.clear()
            steps[at], number = text, int(step[1])
        elif steps and box and (substep := _SUBSTEP.match(box.text)) and int(substep[1]) == number:
            last = at
        has_requirements |= bool(are_boxes and steps and _REQUIREMENTS.match(line))
    return _item_parts(outline, steps, last) if last or has_requirements else []


def _labelled_boxes(outline: Outline) -> list[Part]:
    """Return the top-level boxes labelled `T001`, or counted like `Task 1:`. `BUG-1` only names an item."""
    boxes = {box.at: plain(box.text) for box in outline.boxes if box.indent < 2}
    if len(steps := {at: text for at, text in boxes.items() if _BOX_LABELS[1].match(text)}) > 1:
        return _item_parts(outline, steps)
    labels = {at: found for at, text in boxes.items() if (found := _ANY_KIND.match(text))}
    for one, two in itertools.pairwise(labels.values()):
        if one[1] == two[1] and ord(two[2][-1]) - ord(one[2][-1]) == 1 and "-" not in one.string[: one.start(2)]:
            steps = {at: label.string for at, label in labels.items() if label[1] == one[1]}
            return [*map(_without_any_kind, _item_parts(outline, steps))]
    return []


def _item_parts(outline: Outline, steps: dict[int, str], last: int = 0) -> list[Part]:
    """Return steps that end at the next heading. The last one reaches at least the line `last`."""
    starts = [*(heading.at for heading in outline.headings), len(outline.lines)]
    *earlier, final = steps
    ends = (starts[bisect.bisect(starts, at)] for at in (*earlier, max(final, last)))
    return [Part(at, end, plain(text)) for (at, text), end in zip(steps.items(), ends, strict=True)]


def _sections(outline: Outline) -> list[Section]:
    sections = []
    for (start, level, text), end in zip(outline.headings, outline.ends(), strict=True):
        title = plain(text)
        kind = (found[1] or "number").lower() if (found := _KIND.match(title)) else ""
        box = next((box.text for box in outline.boxes_in(start, end)), None)
        sections.append(Section(start, end, level, title, kind, box))
    return sections


def _has_substep(outline: Outline, section: Section) -> bool:
    return any(_SUBSTEP.match(box.text) for box in outline.boxes_in(section.start, section.end))


def _first_sibling(sections: list[Section], needed: int = 2) -> Section | None:
    counts = Counter((section.level, section.kind) for section in sections)
    return next((section for section in sections if counts[section.level, section.kind] >= needed), None)


def _with_other_kind(section: Section) -> Section:
    found = _OTHER_KIND.match(section.title)
    return section._replace(kind=(found[1] or found[2]).lower()) if found else section


def _with_any_kind(section: Section) -> Section:
    found = not section.kind and _ANY_KIND.match(section.title)
    return section._replace(kind=(found[1] + found[3]).lower()) if found else section


def _without_any_kind(part: Part) -> Part:
    return part._replace(label=found.end()) if (found := _ANY_KIND.match(part.title)) else part


def _all_from(first: Section, sections: list[Section]) -> Steps:
    """Return the steps if each heading of the first one's kind and level is one, with or without a checkbox."""
    sections = [each._replace(kind="step" if each.kind == first.kind else "") for each in sections]
    steps = _steps_from(next(each for each in sections if each.kind and each.level == first.level), sections)
    return steps._replace(parts=[*map(_without_any_kind, steps.parts)])


def _steps_from(first: Section, sections: list[Section]) -> Steps:
    found: list[Section] = []
    for section in sections:
        is_task = section.box is not None or (section.is_task and section.kind == first.kind)
        if is_task and section.level == first.level and section.start >= first.start:
            found.append(section)
    labels = [label for label in _BOX_LABELS if any(each.kind and label.match(each.box or "") for each in found)]
    parts = []
    last = first.start
    for each in found:
        parts.append(part := each.part)
        last = each.start if each.kind or part.label or any(label.match(each.box or "") for label in labels) else last
    return Steps("sections", [part._replace(is_step=part.start <= last) for part in parts])
