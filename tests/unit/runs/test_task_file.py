"""A file that is read as a list gives exactly the intended tasks, or an error that names the line."""

import json
import re
import tracemalloc

import pytest

from fleettrio.runs.reading.task_file import CONTEXT, OMITTED, TaskFileError
from fleettrio.schema.runs import MAX_TASKS, MAX_TEXT
from tests.support.plan_files import read_tasks

SPRINT = """# Sprint 14
## Rules
Keep the API.
## Parser
It is in src.

- [x] Drop the old table.
  - And its index.
- [ ] Fix the café.
  It fails on:

  ```
- not a task
  ```
  1. Add a test.

---
## Printer
<!--
- Not tonight.
-->
# - Nor this,
  with its second line.
1. Fix the printer.
"""


def read(text):
    return read_tasks(text.encode())


def keys(text):
    return [task.key for task in read(text).tasks]


def test_an_item_has_its_own_lines_and_the_context_above_it():
    (parser, printer), ticked, found_format, warnings, *_ = read(SPRINT)
    assert (found_format, warnings) == ("list", ())
    assert (parser.title, printer.title, len(ticked)) == ("Fix the café.", "Fix the printer.", 1)
    phrases = ("Sprint", "Keep the API", "in src", "not a task", "Add a test", "Printer", "index", "tonight", "second")
    assert [each for each in phrases if each in parser.text] == list(phrases[:5])
    assert [each for each in phrases if each in printer.text] == ["Sprint", "Keep the API", "Printer"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\r\n", "\r", "  \n"])
def test_an_editor_does_not_change_the_tasks(encoding, end):
    assert read_tasks(SPRINT.replace("\n", end).encode(encoding)) == read(SPRINT)


@pytest.mark.parametrize(
    ("text", "titles"),
    [
        ("# for tonight\nFix it.\n# Delete the folder.\n#412 crashes.\n", ["Fix it.", "#412 crashes."]),
        ("fix a\nfix b\n\nFix c, then d\npytest fails", ["fix a", "fix b", "Fix c, then d", "pytest fails"]),
        ("Fix a, b\nFix c, d", ["Fix a, b", "Fix c, d"]),
        ("[api] Fix it\n--help is wrong\n1.2 is out", ["[api] Fix it", "--help is wrong", "1.2 is out"]),
        (" 9. A\n10. B\n11) C", ["A", "B", "C"]),
        ("Tasks:\n  • A\n  •\u00a0B\n\t- b", ["A", "B"]),
        ("Front:\n- A\nBack:\n- B\n- \n- [ ]", ["A", "B"]),
        ("[ ] A\n[X] B\n-[x] C\n- ~~D~~\n- ✅ E\n- [x](url) F", ["A", "[x](url) F"]),
        ("- Clean up, but do not\ndelete it.\n```\n- x\n```\n- B", ["Clean up, but do not delete it.", "B"]),
        ("---\ntags:\n  - night\n---\n- A", ["A"]),
        ('[{"number": 1, "title": "A", "body": null},\n {"title": "B", "body": "- b"}]', ["A", "B"]),
        ('{"text": "A\\nmore"}\n\n{\n"text": "B"\n}', ["A", "B"]),
        ("-\u00a0[\u00a0]\u00a0A\n\x1b[32m- B\x1b[0m", ["A", "B"]),
        ("## Test plan\nUse pytest.\n## Now\n- A\n## Later", ["A"]),
        ("## Fix the parser\n### Lexer\n- A\n## Fix CSS\n- B", ["A", "B"]),
        ("Fix the title, description", ["Fix the title, description"]),
        ("[ ] A\n---\n• B\n---\n- [-] C", ["A", "B", "C"]),
        ("Tasks:\n\n    - A\n    - [x] B", ["A"]),
        ("[]", []),
        ("", []),
    ],
)
def test_only_the_intended_tasks_are_read(text, titles):
    assert [task.title for task in read(text).tasks] == titles


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("Clean up, but do not\ndelete the migration scripts.\n\nFix the\nprinter.", 2),
        ("Move all of the old storage code out of the server and into\nPostgres.", 2),
        ("id\n1\n2", 1),
        ("# Night\nThe parser crashes.\n- Fix b.", 2),
        ("12\tOPEN\tFix it", 1),
        ("# Night\n| task |\n|---|\n| A |", 2),
        ("## Fix the parser\nIt crashes.", 1),
        ("A\n#Delete the folder.", 2),
        ("Fix it.\n  Test it.", 2),
        ("Fix a\n  - detail\nFix b", 1),
        ("## Fix parser\n- empty files\n\n## Add a LICENSE\n\n## Fix CSS\n- header", 4),
        ("## 1. Add a LICENSE\nUse MIT.\n## 2. Fix CSS\n- header", 1),
        ("Fix a\nFix b:\n- keep the flag", 1),
        ("- [x] A.\nFix b.", 2),
        ("- A\n\n-B\n- C", 3),
        ("- A\n```\n- B", 2),
        ("- A\n<!--\n- B", 2),
        ('{"text": "A"}\n{"text": }', 2),
        ('{"text": "A"}\n{"owner": "B"}', 2),
        ('[{"text": "\\ud800"}]', 1),
        pytest.param("- A\n- " + "b" * (MAX_TEXT + 1), 2, id="long"),
        pytest.param("- A\n" * (MAX_TASKS + 1), 0, id="many"),
        ("A\0", 0),
    ],
)
def test_an_unclear_file_is_refused(text, line):
    with pytest.raises(TaskFileError) as caught:
        read(text)
    assert caught.value.line == line


def test_prose_goes_to_the_tasks_of_its_section():
    text = """# Night
## A
- a

P1
### Inner
- b

P2
### Hints
P3
## Between
P4
## Done
- [x] P5

P6
## C
- c

P7
<!-- P8 -->
## Rules
P9
## Empty
"""
    found = [re.findall(r"P(\d)|Empty", task.text.partition(CONTEXT)[2]) for task in read(text).tasks]
    assert found == [[*"1349"], [*"12349"], [*"479"]]
    assert [task.text.partition(CONTEXT)[::2] for task in read("- a\n- b\n\nRun the tests.").tasks] == [
        (own, "\nFurther down in the file:\nRun the tests.") for own in "ab"
    ]


def test_text_below_is_shortened_and_survives_a_preview():
    items = f"Above.\n\n- a\n- {'b' * (MAX_TEXT - len(CONTEXT) - len('Above.'))}\n\n"
    short, full = read(items + "word\n" * MAX_TEXT).tasks
    assert (len(short.text), short.text.endswith(OMITTED), "Above." in short.text) == (MAX_TEXT, True, True)
    before, same = read(items).tasks
    assert (short.key, full) == (before.key, same)
    (piped,) = read(json.dumps({"text": short.text})).tasks
    assert (piped.text, [piped.key]) == (short.text, keys(json.dumps({"text": before.text})))


def test_a_key_depends_only_on_the_words_of_its_item():
    first, second = keys("1. Fix a and b.\n2. Fix c.\n   - [ ] d")
    later = read("# New\n1. New.\n2. [x] Fix c.\n   - [x] d\n3. Fix a\n   and b.\n4. Fix a and B.")
    assert [task.key == first for task in later.tasks] == [False, True, False]
    assert later.ticked == [second]
    assert keys("Fix a and b.") == keys(json.dumps({"text": "Fix a and b."})) == [first]


def test_equal_items_are_separate_tasks():
    both = keys("- A\n- A")
    assert len(set(both)) == 2
    assert keys("- [x] A\n- A") == both[1:]


FULL = "Add a function that formats a rate with its unit, just as other"


@pytest.mark.parametrize(
    ("rest", "title"),
    [
        (f"{FULL}\n  functions do. It takes a number.", f"{FULL} functions do."),
        ("Format rates like the\n  Python docs\n  After: 1", "Format rates like the Python docs"),
        (f"{FULL}.\n  see the docs", f"{FULL}."),
        (f"{FULL}\n  It takes a number.", FULL),
        (f"{FULL}\n  - with a test", FULL),
        (f"{FULL}\n  files: a.py", FULL),
        (f"{FULL}\n\n  and so on", FULL),
        ("Fix the parser\n  see the log", "Fix the parser"),
    ],
)
def test_a_wrapped_title_is_whole(rest, title):
    assert read(f"- A\n- {rest}").tasks[1].title == title


def test_a_long_title_is_marked_and_survives_a_preview():
    (task,) = read("Fix  it " * 40).tasks
    assert (len(task.title), task.title[-1]) == (200, "…")
    assert read(json.dumps({"title": task.title, "text": task.text})).tasks == [task]


@pytest.mark.parametrize(
    ("start", "item", "count"),
    [(b"Some prose. " * 800 + b"\n\n", b"- a\n", 4_000), (b"", b"- a\n", 300_000), (b"[", b'{"text":"a"},', 200_000)],
    ids=["context", "lines", "json"],
)
def test_a_file_past_the_limits_is_refused_in_bounded_memory(start, item, count):
    data = start + item * count
    tracemalloc.start()
    try:
        with pytest.raises(TaskFileError) as raised:
            read_tasks(data)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert raised.value.line == 0
    assert peak < 16 * 2**20
