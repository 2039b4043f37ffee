"""Find the steps of a plan that only their label shows, because they have no checkbox or another level of heading."""

import bisect
import re
from collections.abc import Iterator

from fleettrio.runs.reading.graph import warning
from fleettrio.runs.reading.labels import Part, Section, Steps, labelled_sections
from fleettrio.runs.reading.marks import ASIDE, EXCLUDED, NO_WORK, needs_no_work
from fleettrio.runs.reading.outline import Outline
from fleettrio.runs.reading.task_file import VERB

_REQUEST = re.compile(rf"(?im)(?:^[^\w\n]*|[.;:,] | [-–—] |\b(?:but|just|only|then) ){VERB.pattern}")
"""A clause that asks for work."""
_LATER = re.compile(r"(?i)\W*(?:future|later|backlog|ideas)\b|.*(?:\((?:future|later)\b|out.of.scope)")
_OVERVIEW = re.compile(r"(?i)[\W\d]*(?:overview|summary|dependencies|appendix|timeline)\W*$")


def with_further_steps(outline: Outline, steps: Steps) -> tuple[Steps, list[str]]:
    """Return all the steps, and a warning about those that say that they need no work."""
    set_aside = outline.lines_under(EXCLUDED, _LATER)
    further: list[Part] = []
    idle = []
    for section in _candidates(outline, [part for part in steps.parts if part.is_step]):
        is_inside = further and section.start < further[-1].end
        if is_inside or section.start in set_aside:
            continue
        if _has_no_work(outline, section):
            idle.append(str(section.start + 1))
        else:
            further.append(section.part)
    warnings = warning("a step that says that it needs no work is left out, at line", idle)
    return steps._replace(parts=sorted([*steps.parts, *further])), warnings


def _candidates(outline: Outline, parts: list[Part]) -> Iterator[Section]:
    """Yield the sections outside the steps whose labels count on from those of the steps, or of their groups."""
    starts = [part.start for part in parts]
    used, unused = [], []
    for section in labelled_sections(outline):
        before = bisect.bisect_left(starts, section.start)
        if before < bisect.bisect_left(starts, section.end):
            used.append(section)
        elif not before or parts[before - 1].end <= section.start:
            unused.append(section)

    labels = {each.label for each in used}
    groups = {(each.kind, each.level) for each in used}
    own = [each for each in used if each.start in starts]
    kinds = {each.kind for each in own}
    numbered_levels = {each.level for each in own if each.kind == "number"}
    numbered = [each for each in unused if each.kind == "number" and each.level in numbered_levels]
    # Numbers that start with a title such as `1. Background` count the chapters of a design.
    has_chapters = any(each.start < starts[0] and not _REQUEST.search(each.title) for each in numbered)

    for section in unused:
        if section.label in labels:  # it only refers to that step
            continue
        if section.kind != "number":
            is_step = section.kind in kinds or (section.kind, section.level) in groups
        elif has_chapters:
            is_step = section.level in numbered_levels and bool(_REQUEST.search(section.title))
        else:
            is_step = section.level in numbered_levels and not _is_remark(section.title)
        if is_step:
            yield section


def _is_remark(title: str) -> bool:
    return any(pattern.match(title) for pattern in (ASIDE, NO_WORK, _OVERVIEW))


def _has_no_work(outline: Outline, section: Section) -> bool:
    """Return whether a section says that it needs no work, and either has that as its status or asks for none."""
    first = (outline.lines[at] or "" for at in outline.first_lines(section.start, section.end))
    statements = [*filter(needs_no_work, first)]
    if section.box is not None or not statements:
        return False
    is_status = any(re.match(r"(?i)\W*status\b", line) for line in statements)
    return is_status or not _REQUEST.search(outline.text(section.start + 1, section.end))
