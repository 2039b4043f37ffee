"""Read a plan or a list of tasks, in whichever format it has."""

from __future__ import annotations

from fleettrio.runs.reading.task_file import TaskFile, read_tasks

__all__ = ("read_plan",)


def read_plan(data: bytes, path: str = "", *, as_list: bool = False, in_order: bool = False) -> TaskFile:
    """Return the tasks of a file, predecessors first. Raises `TaskFileError`."""
    return read_tasks(data)
