"""Tell items with the same words apart. Their keys count them, and so shift when one is added or removed."""

import hashlib
import itertools
from collections import defaultdict
from collections.abc import Mapping

import msgspec

from fleettrio.runs.reading.task_file import CONTEXT, TaskFile, TaskFileError, without_below


def context_of(text: str) -> str:
    """Return a digest of the context above a task, as the records of runs have it."""
    return hashlib.sha256("".join(without_below(text).partition(CONTEXT)[2].split()).encode()).hexdigest()[:12]


def with_stored_keys(file: TaskFile, stored: Mapping[str, str], *, must_know: bool) -> TaskFile:
    """Give each item the key under which runs have it. `stored` has `context_of` by key.

    An item that may be any of several gets a new key or, with `must_know`, raises `TaskFileError`.
    """
    groups = defaultdict[str, tuple[list[str], list[str]]](lambda: ([], []))
    for side, keys in enumerate(([*(task.key for task in file.tasks), *file.ticked], stored)):
        for key in sorted(keys, key=lambda key: (len(key), key)):
            groups[key.rpartition("-")[0] or key][side].append(key)
    items = {task.key: task for task in file.tasks}
    new: dict[str, str] = {}
    for words, (given, known) in groups.items():
        if not (given and known) or len({*given, *known}) == 1:
            continue
        contexts = {key: context_of(items[key].text) for key in given if key in items}
        found = {key: key for key, context in contexts.items() if stored.get(key) == context}
        free = [key for key in known if key not in found]
        for key in (key for key in contexts if key not in found):
            if match := next((other for other in free if stored[other] == contexts[key]), None):
                free.remove(match)
                found[key] = match
        rest = [key for key in given if key not in found]
        ticked = [key for key in rest if key not in items]
        if len(rest) == len(free) or len(ticked) >= len(free):
            found |= zip(rest if len(rest) == len(free) else ticked, free, strict=False)
        elif rest and must_know:
            text = "the file has gained or lost an item that has the same words as another, and which is not clear"
            raise TaskFileError(0, text, "leave their ticks and the text above them as they were, or add --new")
        unused = (key for n in itertools.count(1) if (key := f"{words}-{n}") not in stored)
        new |= {key: found.get(key) or next(unused) for key in given}
    tasks = [
        msgspec.structs.replace(task, key=new.get(task.key, task.key), after=[new.get(key, key) for key in task.after])
        for task in file.tasks
    ]
    return file._replace(tasks=tasks, ticked=[new.get(key, key) for key in file.ticked])
