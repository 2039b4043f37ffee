"""Items with the same words keep their tasks when one of them is added or removed."""

import pytest

from fleettrio.runs.reading.equal_items import context_of, with_stored_keys
from fleettrio.runs.reading.plans import read_plan
from fleettrio.runs.reading.task_file import TaskFileError


def read(sections, below="", **options):
    """A section is its heading, with `x` after it if its item is ticked."""
    parts = (section.partition(" ") for section in sections)
    text = "".join(f"## {name}\n\n- [{tick or ' '}] Add logging.\n\n" for name, _, tick in parts)
    return read_plan((text + below).encode(), **options)


@pytest.mark.parametrize("in_order", [False, True])
@pytest.mark.parametrize(
    ("before", "after", "numbers"),
    [
        ("Server,Client", "Client", [2]),
        ("Server,Client", "Client,Server", [2, 1]),
        ("Server,Client", "Server x,Client", [2, 1]),
        ("Server,Client", "Back,Front", [1, 2]),
        ("Server,Client", "Worker,Server,Client", [3, 1, 2]),
        ("Server", "Worker,Server", [2, 1]),
        ("Server", "Server x,Worker", [2, 1]),
        ("Server", "Back", [1]),
        ("Server,Client", "Front", None),
        ("Server,Client", "Client x", None),
    ],
)
def test_an_item_is_known_by_the_text_above_it(before, after, numbers, in_order):
    stored = {task.key: context_of(task.text) for task in read(before.split(","), in_order=in_order).tasks}
    file = read(after.split(","), "## Rules\nKeep the API.", in_order=in_order)
    if numbers is None:
        with pytest.raises(TaskFileError):
            with_stored_keys(file, stored, must_know=True)
    found = with_stored_keys(file, stored, must_know=bool(numbers))
    keys = [*(task.key for task in found.tasks), *found.ticked]
    assert [int(key.partition("-")[2]) for key in keys] == (numbers or [3])
    assert all(set(task.after) <= set(keys) - {task.key} for task in found.tasks)
