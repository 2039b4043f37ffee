"""Read the text of a plan, and summarise the result."""

import pytest

from fleettrio.runs.reading.plans import read_plan
from fleettrio.runs.reading.task_file import TaskFileError


def read(text, path="", **options):
    return read_plan(text.encode(), path, **options)


def read_tasks(data):
    """Read a file as a flat list."""
    return read_plan(data, as_list=True)


def order(found):
    """Return the numbers of each task's open predecessors, by its title. They must come before it."""
    numbers = {}
    result = {}
    for n, task in enumerate(found.tasks, 1):
        result[task.title] = [numbers[key] for key in task.after if key not in found.ticked]
        numbers[task.key] = n
    return result


def keys(found):
    return {*found.ticked, *(task.key for task in found.tasks)}


def refusal(text):
    """Return the error for a plan that cannot run, which must offer to read the file as a list."""
    with pytest.raises(TaskFileError) as caught:
        read(text)
    assert "--as-list" in caught.value.hint
    return caught.value
