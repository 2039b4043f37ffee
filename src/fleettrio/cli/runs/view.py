"""Shared output of the commands for runs. A run's text is untrusted, and passes the sanitiser."""

import itertools
import re
from collections.abc import Iterator
from typing import Any

import msgspec

from fleettrio.cli.agents.peek_view import quote
from fleettrio.runs.reading.task_file import CONTEXT
from fleettrio.runs.wording.usage import total_usage
from fleettrio.schema.runs import RunView, TaskDetail


def changed_lines(patch: str) -> list[str]:
    """Return the name of each file in a patch, with its added and removed lines."""
    found = re.findall(
        r"(?m)^diff --git .* \"?b/(.*?)\"?$|^(?!--- \"?(?:a/|/dev/null)|\+\+\+ \"?(?:b/|/dev/null))([-+].*)", patch
    )
    return [line or f"{name}:" for name, line in found]


def conversation_of(detail: TaskDetail) -> Iterator[tuple[str, str]]:
    """Yield a heading and the text of the task, of each answer and follow-up, and of its verification."""
    yield "text", detail.text.partition(CONTEXT)[0]
    for request, answer in itertools.zip_longest(["", *detail.follow_ups], detail.answers, fillvalue=""):
        yield "follow-up", request
        yield "answer", answer
    if verification := detail.task.verification:
        yield "answer of the verifier", verification.lines
        yield "answer of the repair", detail.repair_answer
        yield "why the repair has failed", detail.repair_output
        yield (
            "the repair, with the verifier's tests" if verification.repair else "the verifier's tests",
            detail.verification_changes,
        )


def as_document(view: RunView, detail: TaskDetail | None = None) -> dict[str, Any]:
    """Return the output of `--json`."""
    run = view.summary
    document = {
        "run": run.name,
        "host": run.host,
        "base": run.base,
        "finished": run.state == "finished",
        "state": run.state,
        "reason": run.reason,
        "detail": view.detail,
        "agents": view.agents,
        "combined": run.combined,
        "check_can_fail": view.check_can_fail,
        "warnings": view.warnings,
        "usage": total_usage(view),
        "quota": view.quota,
        "tasks": view.tasks,
    }
    return dict(msgspec.to_builtins(document | (msgspec.structs.asdict(detail) if detail else {})))


def print_quoted(heading: str, text: str) -> None:
    if lines := quote(text):
        print(f"{heading}:", *lines, sep="\n")
