"""Make tasks of the steps of a plan in Markdown: their texts, their keys, and whether they are finished."""

import bisect
import itertools
import re
from collections import defaultdict
from collections.abc import Container, Iterator

from fleettrio.runs.reading.further_steps import with_further_steps
from fleettrio.runs.reading.graph import Entry, Reading, in_sequence, plan_item, warning, words_of
from fleettrio.runs.reading.labels import LABEL, Part, Steps, plain
from fleettrio.runs.reading.marks import EXCLUDED, is_status, is_struck, is_withdrawn, is_withdrawn_status, without_mark
from fleettrio.runs.reading.outline import BOX, MARKER, Outline
from fleettrio.runs.reading.task_file import Item, as_title
from fleettrio.schema.runs import MAX_TEXT

_LAYOUT = re.compile(rf"[\s>#]*(?:{MARKER}\s+(?={MARKER}\s*\[))?(?:{MARKER}(?:\s+|(?=\[)))?(?:{BOX})?\s*")
_NOT_WORDS = re.compile(r"\bT\d{3}[a-z]?\b|\*\*|[✅✓✔\ufe0f]")
"""spec-kit's numbers, which also occur in sentences, emphasis, and the ticks that people add to a line."""


def read_steps(outline: Outline, steps: Steps, path: str) -> Reading:
    """Return the steps in order. The last open one also gets the sections below them that have an open box."""
    steps, warnings = with_further_steps(outline, steps)
    spans = _spans([part for part in steps.parts if part.is_step])
    sent = {part.start: end for part, end in spans if _is_open(outline, part, end)}
    starts = [*(heading.at for heading in outline.headings if heading.at >= spans[-1][1]), len(outline.lines)]
    has_work = (span for span in itertools.pairwise(starts) if any(box.is_open for box in outline.boxes_in(*span)))
    closing = {start: end for start, end in has_work if sent and not EXCLUDED.match(outline.lines[start] or "")}
    withdrawn = {part.start: min(part.end, end) for part, end in spans if _is_withdrawn(outline, part)}
    warnings += warning("a withdrawn step is left out, at line", [str(start + 1) for start in withdrawn])
    warnings += outline.check_boxes(_lines_of(sent | closing), _lines_of(withdrawn))
    names = [repr(heading.text) for heading in outline.headings if heading.at in closing]
    warnings += warning("the last step also gets what has checkboxes but no step's label:", names)
    if outline.unclosed is not None:
        warnings.append(f"line {outline.unclosed + 1} opens a block that never ends, so no task starts below it")
    entries = itertools.chain(in_sequence(_entries(outline, spans, sent, closing, path)), _other_keys(outline, steps))
    reason = f"one per {'item' if steps.format == 'steps' else 'heading'}"
    return Reading(steps.format, entries, warnings, reason)


def _spans(parts: list[Part]) -> list[tuple[Part, int]]:
    """Return each step with its end."""
    return [*zip(parts, [*(part.start for part in parts[1:]), parts[-1].end], strict=True)]


def _lines_of(ends: dict[int, int]) -> set[int]:
    return {at for span in ends.items() for at in range(*span)}


def _entries(
    outline: Outline, spans: list[tuple[Part, int]], sent: dict[int, int], closing: dict[int, int], path: str
) -> Iterator[Entry]:
    context = outline.text(0, spans[0][0].start)
    for (part, end), below in zip(spans, _shared_texts(outline, [part for part, _ in spans], closing), strict=True):
        own = _own_lines(outline, part, end)
        if part.start in sent:
            more = closing.items() if part.start == next(reversed(sent)) else ()
            text = "\n\n".join(outline.text(*span) for span in ((part.start, end), *more))
            item = plan_item(part.start + 1, text, context, path)._replace(below="\n\n".join(below))
            yield Entry(item, _title(outline, part.title, own), _words(outline, part, own))
        else:
            own = sorted(set(own).difference(_status_lines(outline, part)))
            words = _words(outline, part._replace(title=without_mark(part.title)), own)
            yield Entry(Item(part.start + 1, ""), "", words, "finished")


def _other_keys(outline: Outline, steps: Steps) -> Iterator[Entry]:
    """Yield the keys that a stored run may have for a section that is no step, or for a step with its mark."""
    for part, end in _spans(steps.parts):
        if not part.is_step or (_is_marked(outline, part) and not _is_open(outline, part, end)):
            yield Entry(Item(0, ""), "", _words(outline, part, _own_lines(outline, part, end)), "context")


def _is_open(outline: Outline, part: Part, end: int) -> bool:
    boxes = outline.boxes_in(part.start, end)
    is_open = any(box.is_open for box in boxes) if boxes else not _is_marked(outline, part)
    return is_open and not _is_withdrawn(outline, part)


def _is_withdrawn(outline: Outline, part: Part) -> bool:
    """Return whether the author has taken a step back, whatever its checkboxes say."""
    written = _without_layout(outline.lines[part.start] or "")  # `part.title` lacks a strike before its label
    name = part.title[part.label :] if part.label else _without_label(part.title)
    if is_struck(written) or is_struck(name.lstrip(" :.)-–—")):
        return True
    if EXCLUDED.match(part.title) or is_withdrawn(written):
        return True
    return any(is_withdrawn_status(outline.lines[at] or "") for at in outline.first_lines(part.start, part.end))


def _is_marked(outline: Outline, part: Part) -> bool:
    return without_mark(part.title) != part.title or bool(_status_lines(outline, part))


def _status_lines(outline: Outline, part: Part) -> list[int]:
    """Return those of a step's first three lines that only say that it is finished."""
    return [at for at in outline.first_lines(part.start, part.end) if is_status(outline.lines[at] or "")]


def _own_lines(outline: Outline, part: Part, end: int) -> list[int]:
    """What stands between two sections would change a key as soon as a step is added below the last one."""
    own_end = min(part.end, end)
    return [*range(part.start + 1, own_end), *(box.at for box in outline.boxes_in(own_end, end))]


def _shared_texts(outline: Outline, parts: list[Part], closing: Container[int]) -> list[list[str]]:
    """Return for each step the texts between and below the steps that apply to it, from its innermost section outwards.

    The text under a heading applies to the steps of the nearest section that has any.
    """
    starts = [part.start for part in parts]
    stops = sorted({*starts, *(heading.at for heading in outline.headings), len(outline.lines)})
    scopes = [range(len(parts))] * 7  # for each level
    texts = defaultdict[range, list[str]](list)
    for (start, level, _), section_end in zip(outline.headings, outline.ends(), strict=True):
        inside = range(bisect.bisect_left(starts, start), bisect.bisect_left(starts, section_end))
        scopes[level:] = [inside or scopes[level - 1]] * (7 - level)
        count = bisect.bisect(starts, start)
        end = stops[bisect.bisect(stops, start)]
        is_outside = count and start >= parts[count - 1].end
        boxes = outline.boxes_in(start, end)
        if is_outside and start not in closing and (count == len(parts) or not boxes):  # otherwise it is a step's own
            ticked = {box.at for box in boxes if not box.is_open}
            lines = (outline.lines[at] for at in range(start, end) if at not in ticked)
            texts[scopes[-1]].append("\n".join(line for line in lines if line is not None).strip())
    shared: list[list[str]] = [[] for _ in parts]
    for scope in sorted(texts, key=len):
        if "\n" in (text := "\n\n".join(texts[scope])[:MAX_TEXT]):  # more than a heading
            for at in scope:
                shared[at].append(text)
    return shared


def _title(outline: Outline, title: str, own: list[int]) -> str:
    """Return the title, with the first line of the text if it is only a number."""
    if re.search(r"\w", _without_label(title)):
        return as_title(title)
    lines = (_without_layout(outline.lines[at] or "") for at in own if at not in outline.code)
    first = next((line for line in lines if any(map(str.isalnum, line))), "")
    return as_title(f"{title} {plain(first)}")


def _words(outline: Outline, part: Part, own: list[int]) -> str:
    """Return a step without its ticks, numbers and layout."""
    words = [part.title[part.label :] if part.label else _without_label(_without_layout(part.title))]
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
    return text[label.end() :] if (label := LABEL.match(text)) else text
