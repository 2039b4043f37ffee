"""Find the steps of a plan that only their label shows, because they have no checkbox or another level of heading."""

import bisect
import re
from collections.abc import Iterator

from fleettrio.runs.reading.graph import warning
from fleettrio.runs.reading.labels import Part, Section, Steps, labelled_sections
from fleettrio.runs.reading.marks import ASIDE, EXCLUDED, NO_WORK
from fleettrio.runs.reading.outline import Outline
from fleettrio.runs.reading.task_file import VERB

_REQUEST = re.compile(rf"(?im)(?:^[^\w\n]*|[.;:,] | [-–—] |\b(?:but|just|only|then) ){VERB.pattern}")
"""A clause that asks for work."""
_LATER = re.compile(r"(?i)\W*(?:future|later|backlog|ideas)\b|.*(?:\((?:future|later)\b|out.of.scope)")
_OVERVIEW = re.compile(r"(?i)[\W\d]*(?:overview|summary|dependencies|appendix|timeline)\W*$")
_SET_UP = re.compile(r"(?i)set.?up|foundation|prerequisite")
_ALL = r"(?:(?: (?:for|in) this \w+| here)?(?:\W*$|[.:] | [-–—(])|, (?:as|because|since) )"
"""The end of a statement that holds for the whole step."""
_NEEDED = r"(?: is| are)?(?: needed| required| necessary)?"
_NO_WORK = (
    rf"no (?:new |further |additional |code |implementation |foundational )?(?:work|tasks?|actions?|changes){_NEEDED}",
    r"(?:this \w+|it) (?:needs|requires|has) no (?:work|tasks|changes)",
    rf"(?:there is )?nothing(?: to do| to set up)?{_NEEDED}",
    rf"none{_NEEDED}|not (?:applicable|needed|required)|n/a|skipped",
    r"already (?:done|completed?)(?: (?:from|in) .*)?",
)
_STATEMENT = re.compile(rf"(?i)\W*(?:(?:purpose|status|note)\W+)?(?:{'|'.join(_NO_WORK)}){_ALL}")
_NO_SET_UP = re.compile(rf"(?i)\W*(?:purpose\W+)?no (?:[\w-]+ ){{0,2}}(?:set-?up|prerequisites){_NEEDED}{_ALL}")
"""This covers a whole step only if its title is about set-up."""
_FINISHED = re.compile(r"(?i)\W*status\W+(?:already )?(?:done|completed?)(?:\W*$| from | in | \(| [-–—] )")


def with_further_steps(outline: Outline, steps: Steps) -> tuple[Steps, list[str]]:
    """Return all the steps, and a warning about those that say that they need no work."""
    parts = [part for part in steps.parts if part.is_step]
    set_aside = outline.lines_under((EXCLUDED, _LATER), {part.start for part in parts})
    further: list[Part] = []
    idle = []
    for section in _candidates(outline, parts):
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
    """Return whether a section says that it needs no work. In doubt, it needs some."""
    if section.box is not None:
        return False
    lines = (outline.lines[at] or "" for at in outline.first_lines(section.start, section.end))
    first = [re.sub(r"[*_]", "", line) for line in lines]
    if any(map(_FINISHED.match, first)):
        return True
    if _REQUEST.search(outline.text(section.start + 1, section.end)):
        return False
    opening = first[:2] if first and first[0].lower().startswith("purpose") else first[:1]
    remarks = re.findall(r"\(([^()]*)\)", section.title)
    if any(map(_STATEMENT.match, (*remarks, *opening))):
        return True
    return bool(_SET_UP.search(section.title)) and any(map(_NO_SET_UP.match, opening))
