"""Read the file that `fleettrio run` is given, and say how it was read."""

import contextlib
import itertools
import sys

import click

from fleettrio._util.phrases import counted
from fleettrio._util.sizes import format_size
from fleettrio.cli.common.output import echo, note, print_json, warn
from fleettrio.cli.runs.view import print_quoted
from fleettrio.runs.laptop.plan_file import Place, is_changed
from fleettrio.runs.reading.graph import CUT
from fleettrio.runs.reading.plans import read_plan
from fleettrio.runs.reading.task_file import CONTEXT, TaskFile, TaskFileError
from fleettrio.schema.runs import MAX_REQUEST_BYTES


def _label(file: str) -> str:
    return "standard input" if file == "-" else file


def load(file: str) -> bytes:
    if file == "-" and sys.stdin.isatty():
        note("reading tasks from the terminal; end with Ctrl-D")
    with click.open_file(file, "rb") as stream:
        data: bytes = stream.read(MAX_REQUEST_BYTES + 1)
    if len(data) > MAX_REQUEST_BYTES:
        text = f"{_label(file)} is larger than {format_size(MAX_REQUEST_BYTES)}"
        raise TaskFileError(0, text, "split it into several files")
    return data


def read(file: str, data: bytes, place: Place, *, as_list: bool, in_order: bool) -> TaskFile:
    """Return at least one task, and print the reader's warnings."""
    label = _label(file)
    try:
        found = read_plan(data, place.path, file=place.file, as_list=as_list, in_order=in_order)
    except TaskFileError as error:
        raise TaskFileError(0, f"{label}: {error}", error.hint) from None
    if place.file and any(CUT in task.text for task in found.tasks) and is_changed(place.file):
        text = f"{label} has uncommitted changes, and a task so long that its agent must read the committed file"
        raise TaskFileError(0, text, "commit the file")
    for warning in found.warnings:
        warn(f"{label}: {warning}")
    if found.tasks:
        return found
    if not found.ticked:
        raise TaskFileError(0, f"{label} has no task", "add one")
    if found.finished == len(found.ticked):
        raise TaskFileError(0, f"every task in {label} is finished", "add a task, or open a finished one again")
    raise TaskFileError(0, f"{label} has no open task", "add a task, or open one that is finished or left out")


def list_keys(data: bytes) -> list[str]:
    """Return the keys of a plan's open items, if it can also be read as a list."""
    with contextlib.suppress(TaskFileError):
        return [task.key for task in read_plan(data, as_list=True).tasks]
    return []


def describe_reading(found: TaskFile) -> str:
    """Say how the file was read and why, and name the option for another reading."""
    count = len(found.tasks)
    option = "" if found.format in ("list", "document") else "; --as-list makes its items tasks"
    if count == 1:
        what = "1 task" if found.format in ("list", "document") else "a plan of 1 step"
    elif not any(_predecessors(found)):
        what, option = f"{count} independent tasks", "; add --in-order if they build on each other"
    elif all(first.key in second.after for first, second in itertools.pairwise(found.tasks)):
        what = f"a plan of {counted(count, 'step')} in order"
    else:
        what = f"a plan of {counted(count, 'step')}, each after those that it builds on"
    done = f" ({found.finished} more finished)" if found.finished else ""
    return f"{what}{done}, {found.reason}{option}"


def print_tasks(found: TaskFile, *, as_json: bool) -> None:
    rows = [*zip(itertools.count(1), found.tasks, _predecessors(found))]
    if as_json:
        tasks = [{"n": n, "title": task.title, "text": task.text, "after": after} for n, task, after in rows]
        print_json({"format": found.format, "tasks": tasks})
        return
    first_with: dict[str, int] = {}
    for n, task, after in rows:
        own, _, context = task.text.partition(CONTEXT)
        is_repeated = context and first_with.setdefault(context, n) != n
        heading = f"task {n}, after {', '.join(map(str, after))}" if after else f"task {n}"
        print_quoted(heading, own if is_repeated else task.text)
        if is_repeated:
            print(f"with the context of task {first_with[context]}")
    if rows:
        echo(describe_reading(found))
    echo("nothing was sent")


def _predecessors(found: TaskFile) -> list[list[int]]:
    """Return the numbers of each task's open predecessors."""
    numbers = {task.key: n for n, task in enumerate(found.tasks, 1)}
    return [sorted(numbers[key] for key in task.after if key in numbers) for task in found.tasks]
