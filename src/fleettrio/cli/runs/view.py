"""Print a run and its tasks. Titles, answers and output are untrusted, so all of them pass the sanitiser."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from fleettrio._util.sizes import format_size
from fleettrio.attachments.omissions import name_list
from fleettrio.cli.agents.peek_view import command_line, quote
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import echo, format_time, print_table
from fleettrio.schema.runs import RunTask, RunView, TaskDetail

__all__ = ("as_document", "counted", "print_quoted", "print_run", "print_task", "status_of")

_PHASES = {
    "broken-sources": "making sure that the check fails on broken source files",
    "setup": "running set-up on the base",
    "check": "running the check on the base",
    "agents": "starting the agents",
    "combining": "combining the results",
}
_COMBINED = {
    "yes": "it is in the combined branch",
    "conflict": "it is left out, because it conflicts with another task; --again settles that",
    "breaks-check": "it is left out, because the check fails once it is combined with the others",
    "contains-dropped": "it is left out with a task that it contains; --again starts it afresh",
    "dropped": "it was dropped",
}
_NOTES = {
    "needs-own-tests": ("needs own tests", "passes only with its own changes to the tests or the check"),
    "check-changed": ("check changed", "changed what the check runs"),
    "tests-changed": ("tests changed", "changed existing tests"),
}
"""How the table and a sentence say that a task's verdict may be worth less."""


def counted(count: int, noun: str) -> str:
    return f"{count} {noun}{'s' * (count != 1)}"


def status_of(view: RunView) -> str:
    """Say in one line what a run is doing."""
    run = view.summary
    counts = ", ".join(f"{count} {state}" for state, count in sorted(run.counts.items()) if count)
    if run.reason == "other-check":
        return f"waiting for a check of the run {one_line(view.detail, 64)}"
    if run.state == "starting":
        is_skipped = {"setup": not view.options.setup, "check": not view.options.check}.get(run.reason)
        return "starting" if is_skipped else _PHASES.get(run.reason, "starting")
    if run.state == "running":
        return f"{_PHASES.get(run.reason, 'running')}: {counts}"
    return run.state + f" ({run.reason})" * bool(run.reason) + f": {counts}"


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
        "tasks": view.tasks,
    }
    return dict(msgspec.to_builtins(document | (msgspec.structs.asdict(detail) if detail else {})))


def print_quoted(heading: str, text: str) -> None:
    if lines := quote(text):
        print(f"{heading}:", *lines, sep="\n")


def print_run(view: RunView, name: str, *, is_merged: bool) -> None:
    """Print a line for each task, and the commands that come next. Those repeat the `name` that the caller gave."""
    run = view.summary
    echo(f"run {run.name} on {run.host}, {status_of(view)}", indent="  ")
    rows = [(str(task.n), task.state, task.title, _size(task), _note(task)) for task in view.tasks]
    print_table(("N", "STATE", "TASK", "DIFF", "NOTE"), rows, keep_whole=("N", "STATE", "DIFF"))
    print()
    for agent in view.agents:
        if agent.state in ("left-out", "blocked"):
            echo(f"{agent.name} is {agent.state.replace('-', ' ')}: {one_line(agent.detail, 400)}", indent="  ")
    print_quoted(f"{one_line(run.host, 64)} reports", view.detail * (run.reason != "other-check"))
    for warning in view.warnings:
        echo(f"WARNING: {one_line(warning, 1_000)}", indent="  ")
    option = ("--name", name) if name else ()
    if run.state == "refused":
        print(f"to remove it: {command_line('stop', f'run:{run.name}')}")
        return
    if run.state != "finished":
        print(f"to wait for the rest: {command_line('review', *option, '--wait')}")
    elif odd := [
        task for task in view.tasks if task.combined != "dropped" and (any(_remarks(task)) or not task.combined)
    ]:
        print(f"to look at a task: {command_line('review', str(odd[0].n), *option)}")
    _print_combined(view, option, is_merged=is_merged)


def _print_combined(view: RunView, option: tuple[str, ...], *, is_merged: bool) -> None:
    run = view.summary
    if branch := run.combined.branch:
        count = sum(task.combined == "yes" for task in view.tasks)
        verdict = {"passed": "passes the check", None: "is unchecked"}.get(run.combined.check, "FAILS the check")
        echo(f"{branch} has {count} of {counted(len(view.tasks), 'task')}, and {verdict}", indent="  ")
        for task in view.tasks:
            doubts = _doubts(task)
            doubts += ["leaves a tracked file out of date"] * bool(task.stale_files)
            doubts += ["adds a large file"] * bool(task.large_files)
            if task.combined == "yes" and doubts:
                command = command_line("review", str(task.n), *option)
                echo(f"task {task.n} {' and '.join(doubts)}; see {command}", indent="  ")
        print("you have merged it" if is_merged else f"to merge it: git merge {branch}")
    elif run.combined.commit:
        print("the combined branch has not been fetched")
    elif run.state == "finished":
        print("there is no combined branch to merge")
        if run.exit_code and all(task.state == "no-change" or task.combined for task in view.tasks):
            print("no task changed anything; if denied requests were the cause, see --skip-permissions")


def print_task(detail: TaskDetail, base: str) -> None:
    task = detail.task
    outcome = task.state + f" ({task.reason})" * bool(task.reason)
    combined = _COMBINED.get(task.reason) or _COMBINED.get(task.combined or "")
    echo("; ".join(filter(None, (f"task {task.n}: {outcome}", combined))), indent="  ")
    print_quoted("text", detail.text)
    for text in detail.follow_ups:
        print_quoted("follow-up", text)
    print_quoted("answer", task.answer or "")
    for attempt in detail.history:
        result = ": ".join(filter(None, (attempt.outcome or "unfinished", one_line(attempt.detail, 600))))
        suffix = " (not counted)" * (not attempt.is_counted)
        suffix += f", with {counted(len(attempt.problems), 'repair')}" * bool(attempt.problems)
        echo(f"attempt at {format_time(attempt.started_at)} by {attempt.agent}{suffix}: {result}", indent="  ")
    print_quoted("set-up output" if task.reason == "setup-error" else "check output", detail.output)
    for text in task.denied:
        print_quoted("denied request", text)
    for text in task.questions:
        print_quoted("question that it had to decide itself", text)
    print_quoted(f"changed files ({_size(task)})", "\n".join(detail.files))
    if doubts := _doubts(task):
        echo(f"the task {' and '.join(doubts)}: {name_list(task.tests_changed)}", indent="  ")
        print_quoted("the changed lines", detail.changed_lines)
    if task.original_check == "passed" and doubts:
        print("the check also passes with the tests as the task found them")
    if "flaky" in task.notes:
        print("the check failed once, and passed when it was repeated")
    if task.stale_files:
        echo(f"set-up or the check changes these files of its commit: {name_list(task.stale_files)}", indent="  ")
    for name, size in task.large_files.items():
        echo(f"it adds a large file to the history: {one_line(name, 300)} ({format_size(size)})", indent="  ")
    for ref in task.kept:
        print(f"other work is kept as {one_line(ref, 400)}")
    if task.branch:
        print(f"to see the diff: git diff {one_line(base[:12], 12)} {task.branch}")


def _size(task: RunTask) -> str:
    return f"+{task.changes.insertions} -{task.changes.deletions}" if task.changes.files else "-"


def _notes_of(task: RunTask) -> list[str]:
    """A host of 0.5.0 reports only the files."""
    return [note for note in task.notes if note in _NOTES] or ["tests-changed"] * bool(task.tests_changed)


def _doubts(task: RunTask) -> list[str]:
    return [_NOTES[note][1] for note in _notes_of(task)]


def _note(task: RunTask) -> str:
    answer = [f'"{one_line(task.answer, 80)}"'] if task.state == "no-change" and task.answer else []
    return ", ".join((*_remarks(task), *answer))


def _remarks(task: RunTask) -> Iterator[str]:
    if task.combined and task.combined != "yes" and task.reason != "contains-dropped":
        yield task.combined
    if task.reason not in ("", "agent", "setup", "answer", "snapshot", "check", "agent-end", task.combined):
        yield task.reason
    yield from (_NOTES[note][0] for note in _notes_of(task))
    if "flaky" in task.notes:
        yield "flaky"
    if task.stale_files:
        yield f"stale {name_list(task.stale_files)}"
    if task.large_files:
        yield f"large file ({format_size(max(task.large_files.values()))})"
    if task.denied:
        yield f"{len(task.denied)} denied"
    if task.questions:
        yield counted(len(task.questions), "question")
    if any(not ref.rpartition("/")[2].startswith("build-output") for ref in task.kept):
        yield "work kept"
