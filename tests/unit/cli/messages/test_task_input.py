"""`send --each` finds the intended tasks in a file or pipe, or names the line that is unclear."""

import math
import os

import pytest

from fleettrio.cli.messages import task_input
from fleettrio.cli.messages.task_input import TaskInput
from fleettrio.client.line_keys import LineKeys
from fleettrio.runs.reading.task_file import TaskFileError
from tests.support.plan_files import read_tasks


@pytest.fixture(params=["file", "pipe"])
def read(request, tmp_path):
    def read(text, earlier=(), *, is_literal=False):
        source = tmp_path / "tasks"
        source.write_bytes(text.encode() if isinstance(text, str) else text)
        if request.param == "pipe":
            data = source.read_bytes()
            source, writing = os.pipe()
            os.write(writing, data)
            os.close(writing)
        with open(source, "rb") as stream:
            return tasks_of(stream, dict(earlier), is_literal)

    return read


def tasks_of(stream, earlier, is_literal):
    tasks = TaskInput(stream, is_literal=is_literal)
    tasks.read_head(math.inf, needs_all=False)
    return [task for batch in tasks.batches("k", earlier) for _, task in batch]


def as_released(text):
    keys = LineKeys("k")
    return [(keys.next(body), body) for line in text.split("\n") if (body := line.strip().encode())]


@pytest.mark.parametrize(
    "text",
    [
        "Fix a.\n\n Fix  b \nFix a.\n#412 crashes",
        "Move all of the old storage code out of the server package\nFix the printer.",
        "Audit all of the old storage code in the server package today\nAudit the printer.",
        "src/a.py\nhttps://example.org/?a=1\n-1\n3.5\n[api] b\n\x1b[32mc",
        "12\tOPEN\tFix it\n13\tOPEN\tTest it",
        "a.png,small\nb.png,large",
        '{"n": 1}\n{"text": "b"}\n["c", 2]',
        "task",
    ],
)
def test_plausible_lines_keep_their_texts_and_keys(read, text):
    assert read(text) == as_released(text)


@pytest.mark.parametrize(
    "text",
    [
        "# Sprint 14\n- [x] Drop the old table.\n- [ ] Fix a.\n  And test it.\n- [ ] Fix b.\n---\n## Rules\nRun ruff.",
        "# for tonight\nFix a.\n# Delete the legacy folder.\n#412 crashes on start.\n",
    ],
)
def test_tasks_are_those_of_run_however_the_file_was_saved(read, text):
    first, second = read_tasks(text.encode()).tasks
    assert [task.body.decode() for task in read(text)] == [first.text, second.text]
    assert read(text.replace("\n", " \r\n").encode("utf-16")) == read(text)


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("Clean up, but do not\ndelete the migration scripts.\n\nFix the\nprinter.", 2),
        ('id,task\n1,"Fix it,\nand test"\n,\n,\n2,B', 1),
        ("id,task\n1,A", 1),
        ('\n[{"number":1,"title":"A"},{"number":2,"title":"B"}]', 2),
        ("id,task", 1),
        ("id\n1\n2", 1),
        ("[]", 1),
        ("Fix a\nFix b\n- Fix c", 2),
        ("- Fix a\n\nFix b", 3),
    ],
)
def test_unclear_input_is_refused_unless_it_is_literal(read, text, line):
    with pytest.raises(TaskFileError, match=f"^line {line} "):
        read(text)
    assert read(text, is_literal=True) == as_released(text)


def test_equal_item_in_a_new_section_is_the_new_task(read):
    (old,) = read("# Parser\n- Add tests.")
    new, kept = read("# Lexer\n- Add tests.\n# Parser\n- Add tests.\n\nKeep the API.", [old])
    assert (kept, new.key != old.key, b"Lexer" in new.body) == (old, True, True)


def test_list_from_a_slow_pipe_is_read_to_its_end(monkeypatch):
    def finish(_):
        os.write(writing, b"  more\n")
        os.close(writing)

    monkeypatch.setattr(task_input, "_PROMPT_S", 0.0)
    monkeypatch.setattr(task_input, "note", finish)
    reading, writing = os.pipe()
    os.write(writing, b"- a\n")
    with open(reading, "rb") as stream:
        assert [task.body for task in tasks_of(stream, {}, False)] == [b"a\nmore"]


def test_ticked_item_does_not_take_the_key_of_an_equal_one(read):
    both = read("- a\n- a")
    for earlier in (both, both[:1], both[1:]):
        assert read("- [x] a\n- a", earlier) == both[1:]
