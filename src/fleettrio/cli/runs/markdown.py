"""Write a run as the body of a pull request.

Each text from a task, an agent or the host is shown as code. It therefore cannot add headings, links,
images or HTML, mention anyone, or close an issue.
"""

import html
import re
import textwrap
from collections.abc import Iterator

from fleettrio.cli.common.display import clean_unframed, one_line
from fleettrio.cli.runs.position import describe_position
from fleettrio.cli.runs.view import conversation_of
from fleettrio.runs.laptop.assessing import Assessment
from fleettrio.runs.wording.decisions import Decision, lists_of
from fleettrio.runs.wording.remarks import diff_size, remarks_of
from fleettrio.runs.wording.status import status_of, task_list, verdict_of
from fleettrio.runs.wording.usage import describe_usage, total_usage
from fleettrio.runs.wording.verification import coverage_of, describe_verification
from fleettrio.schema.runs import MAX_TEXT, RunView, TaskDetail

MAX_LENGTH = 65_536
"""GitHub's limit for the characters of a body."""
_BLOCK_LIMITS = (MAX_LENGTH, MAX_TEXT // 4, 4_000, 2_000, 1_000, 500, 200)
_COLUMNS = 100


def as_markdown(view: RunView, details: list[TaskDetail], assessment: Assessment) -> tuple[str, bool]:
    """Return the report, and whether it is whole. The longest blocks are cut, with a mark, to fit `MAX_LENGTH`."""
    head = [*_head(view, assessment)]
    for limit in _BLOCK_LIMITS:
        text = "\n\n".join((*head, *(part for detail in details for part in _task(detail, limit) if part)))
        if len(text) < MAX_LENGTH:
            break
    return text, limit == _BLOCK_LIMITS[0]


def _head(view: RunView, assessment: Assessment) -> Iterator[str]:
    run = view.summary
    yield f"## Run {_span(run.name)}"
    is_ready = run.state == "finished" and run.combined.commit
    if is_ready:
        yield f"The combined branch, at {_span((run.combined.commit or '')[:12])}, {verdict_of(view)}."
    else:
        yield "**There is no combined branch to merge.**" if run.state == "finished" else "**The run is unfinished.**"
    if position := describe_position(assessment.position):
        yield f"**It is out of date:** {_span(position)}"
    if assessment.overwrites:
        yield f"**It is held:** {_span('merging it overwrites ' + ', '.join(assessment.overwrites))}"

    usage = total_usage(view)
    facts = {"State": status_of(view), "Check": view.options.check, "Usage": describe_usage(usage) if usage else ""}
    facts["Verification"] = "; ".join(coverage_of(view))
    yield "\n".join(f"- {name}: {_span(fact)}" for name, fact in facts.items() if fact)
    yield from (f"**Warning:** {_span(warning)}" for warning in view.warnings)
    for heading, decisions in lists_of(view).items():
        if decisions:
            yield f"### {heading.capitalize()}"
            yield "\n".join(map(_decision, decisions))
    yield "### Tasks"


def _decision(decision: Decision) -> str:
    tasks, reason, quote, _ = decision
    title = f", {_span(tasks[0].title)}" if len(tasks) == 1 else ""
    line = f"- {task_list([task.n for task in tasks]).capitalize()}{title}: {_span(reason)}"
    return f"{line}\n  > {_span(quote)}" if quote else line


def _task(detail: TaskDetail, limit: int) -> Iterator[str]:
    task = detail.task
    outcome = task.state if task.combined == "yes" else f"{task.state}, not combined"
    title, state = (f"<code>{html.escape(one_line(text, 1_000))}</code>" for text in (task.title, outcome))
    yield f"<details><summary>{task.n}. {title}: {state}</summary>"
    facts = {
        "Notes": ", ".join(remarks_of(task)),
        "Verification": describe_verification(task),
        "Cause": "" if task.combined == "yes" else task.cause,
        "Usage": describe_usage(task.usage) if task.usage else "",
    }
    yield "\n".join(f"- {name}: {_span(fact)}" for name, fact in facts.items() if fact)
    blocks = [*conversation_of(detail), ("answer of the settlement", detail.settlement)]
    if task.decision:
        blocks.append(("the changed lines", detail.changed_lines))
    blocks.append((f"changed files ({diff_size(task)})", "\n".join(detail.files)))
    for heading, text in blocks:
        if text.strip():
            mark = f"\n[cut; `fleettrio review {task.n}` has the rest]" if len(text) > limit else ""
            yield f"{heading.capitalize()}:\n\n{_block(text[:limit] + mark)}"
    yield "</details>"


def _fence(text: str, shortest: int) -> str:
    return "`" * max([shortest, *(len(found) + 1 for found in re.findall("`+", text))])


def _span(text: str) -> str:
    line = one_line(text, 1_000) or "-"
    fence = _fence(line, 1)
    pad = " " if "`" in line else ""
    return f"{fence}{pad}{line}{pad}{fence}"


def _block(text: str) -> str:
    """Return a code block. Long lines are wrapped, because a browser would only scroll them."""
    lines = clean_unframed(text).strip("\n").split("\n")
    wrapped = (textwrap.fill(line, _COLUMNS, break_long_words=False, break_on_hyphens=False) for line in lines)
    body = "\n".join(wrapped)
    fence = _fence(body, 3)
    return f"{fence}text\n{body}\n{fence}"
