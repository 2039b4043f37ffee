"""Plans in Markdown, and lists that declare an order."""

import re

import pytest

from fleettrio.runs.reading.plans import read_plan
from fleettrio.runs.reading.task_file import CONTEXT, TaskFileError
from fleettrio.schema.runs import MAX_TASKS, MAX_TEXT
from tests.support.plan_files import keys, order, read, read_tasks, refusal

PHASES = """\
# Tasks: Export

Keep the API stable.

## Phase 1: Setup

- [ ] T001 Create the package
- [ ] T002 [P] Add the settings, which depend on T001

## Phase 2: Writer

### Tests

- [ ] T003 Test the writer

## Final Phase: Polish

- [ ] T004 Document it

## Notes

- [P] marks parallel work
"""
STEPS = """\
# Implementation Plan

- [ ] 1. Model
  - _Requirements: 1.1_
- [ ] 2. Service
- [ ] 2.1 Write it
  - [ ]* 2.2 Test it
- [ ] 3. Page

## Notes

Starred items are optional.
"""
TWO = "## Task 1: A\n\n{}\n\n## Task 2: B\n"
CHAIN = {"Phase 1: Setup": [], "Phase 2: Writer": [1], "Final Phase: Polish": [2]}


@pytest.mark.parametrize(
    ("text", "expected", "titles"),
    [
        (PHASES, "sections", [*CHAIN]),
        (STEPS, "steps", ["1. Model", "2. Service", "3. Page"]),
        ("- [ ] 1. A\n  - _需求: 1.1_\n- [ ] 2. B", "steps", ["1. A", "2. B"]),
        ("## Phase 1\n- [ ] **1. A**\n## Phase 2\n- [ ] 2. B\n\t- [ ] 2.1 C", "steps", ["1. A", "2. B"]),
        ("## 1. A\n- [ ] 1.1 a", "sections", ["1. A"]),
        ("## 1. A\n- [ ] a\n## 1b. B\n- [ ] b\n## 2. C\n- [ ] c", "sections", ["1. A", "1b. B", "2. C"]),
        ("1. A\n----\n- [ ] a\n\n2. B\n----\n- [ ] b", "sections", ["1. A", "2. B"]),
        ("## Task 1: A\n### Step 1\n### Step 2\n## Task 2: B", "sections", ["Task 1: A", "Task 2: B"]),
        ("## Phase 1\n### Task 1.1 A\n## Phase 2\n### Task 2.1 B", "sections", ["Task 1.1 A", "Task 2.1 B"]),
        ("# Step 1\n\n**Add** it\n# Step 2:\n- [ ] Ship", "sections", ["Step 1 Add it", "Step 2: Ship"]),
        (TWO + "## Final Task: C\nc\n## Task summary", "sections", ["Task 1: A", "Task 2: B", "Final Task: C"]),
        ("# Task list\n### Task 1: A\n- [ ] **Step 1: Test**\n- [ ] **Step 2: Commit**", "sections", ["Task 1: A"]),
        ("### Task A: One\n- [ ] Step 1: Test\n### Task B: Two\nb", "sections", ["Task A: One", "Task B: Two"]),
        ("# Spec 7\n## Fase 1\n- [ ] T001 a\n## Fase 2\n- [ ] T002 b\n## Notas", "sections", ["Fase 1", "Fase 2"]),
        ("## 1) A\n- [ ] 1.1 a\n- [ ] 1.2 b\n## 2) B\n- [ ] 2.1 c", "sections", ["1) A", "2) B"]),
    ],
)
def test_each_task_of_a_plan_follows_the_one_before(text, expected, titles):
    found = read(text, "plan.md")
    assert (found.format, found.warnings) == (expected, ())
    assert order(found) == {title: [n] if n else [] for n, title in enumerate(titles)}


@pytest.mark.parametrize(
    "text",
    [
        "- [ ] Fix 1. A\n- [ ] 2 columns\n- [ ] 3.12 support\n- [ ] 404: B",
        "## 1. Bugs\n- [ ] A\n- [x] B",
        "- A\n  Before: it is slow\n  After: it is fast\n- [x] B\n- A",
        "- A\n  ```\n  After: 7\n  ## Task 1\n  ## Task 2\n  ```",
        "## Sprint 1\n- [ ] A\n## Sprint 2\n- [ ] B",
        "## 2026 bugs\n- [ ] A\n## 2027 bugs\n- [ ] B",
        "- A\n  1. a\n  2. b\n- B",
        "- [ ] BUG-1: A\n- [ ] BUG-2: B\n- [ ] Issue 12: C\n- [ ] Issue 45: D",
        "## P0: Now\n- [ ] A\n## P1: Soon\n- [ ] B",
        "# Night\n## Tasks\n\t- [ ] A\n\t- [x] B\n## Rules\nRun the linter.",
        "Keep the API.\nRun the linter.\nBe brief.\n\n- Fix A.",
        "Fix A\nFix B",
        '{"id": 1, "title": "A", "body": "a", "issue_type": "bug", "after": []}\n{"id": 1, "text": "B"}',
        '[{"title": "A", "blockedBy": {"nodes": [], "totalCount": 0}}, "B"]',
    ],
)
def test_a_flat_list_needs_no_option(text):
    assert read(text, "todo.md")[:4] == read_tasks(text.encode())[:4]


@pytest.mark.parametrize("text", [PHASES, STEPS, "- A\n  After: 9", '[{"text": "A", "after": [9]}]'])
def test_any_file_can_be_read_as_a_list(text):
    found = read(text, "plan.md", as_list=True)
    assert (found.format, {len(task.after) for task in found.tasks}) == ("list", {0})


def test_a_task_has_its_own_text_and_then_its_context():
    _, writer, polish = read(PHASES, "specs/export/tasks.md").tasks
    assert writer.text.startswith("## Phase 2: Writer\n\n### Tests\n\n- [ ] T003 Test the writer\n\nContext")
    below = "\n\nFurther down in the file:\n## Notes\n\n- [P] marks parallel work"
    assert writer.text.endswith(f"specs/export/tasks.md.\n\n# Tasks: Export\n\nKeep the API stable.{below}")
    assert polish.text.partition(CONTEXT)[2] == writer.text.partition(CONTEXT)[2]
    assert all(task.text.endswith("Starred items are optional.") for task in read(STEPS).tasks)


def test_text_between_and_below_steps_goes_to_the_steps_of_its_section():
    text = """# Plan
## Chunk 1
### Task 1
### Task 2
### Hints
P1
## Between
P2
## Gate
- [ ] P3
## Chunk 2
P4
### Task 3
P5
## Checklist
- [x] P6
  P7
<!-- P8 -->
- [ ] P9
"""
    found = read(text)
    shared = [re.findall(r"P(\d)", task.text.partition(CONTEXT)[2]) for task in found.tasks]
    assert shared == [[*"12"], [*"12"], [*"42"]]
    assert re.findall(r"P(\d)", found.tasks[-1].text.partition(CONTEXT)[0]) == [*"5679"]


def test_context_is_shortened_before_a_task_is_refused():
    first, _ = read("word " * MAX_TEXT + "\n" + TWO.format("x" * 30_000) + "# Notes\nBelow.", "plan.md").tasks
    assert len(first.text) == MAX_TEXT
    assert re.fullmatch(r"## Task 1: A\s+x{30000}\n.*plan\.md.*word.*omitted\.\]", first.text, re.DOTALL)


@pytest.mark.parametrize(
    ("boxes", "is_open"),
    [
        ("No box", True),
        ("- [P] a", True),
        ("- ✅ The expected result", True),
        ("- [x](link)", True),
        ("- [x] a\n    * [-] b", True),
        ("- [x] a\n1. [~] b", True),
        ("- [x] a\n- [ ]**b**", True),
        ("It prints:\n\n    - [x] a", True),
        ("<pre>\n- [x] a\n</pre>", True),
        ("- [X] a\n- [P] b", False),
        ("- [x] a\n- [ ]* b\n- [ ]\\* c", False),
        ("- [x] a\n```\n- [ ] b\n```\n<!--\n- [ ] c\n-->", False),
    ],
)
def test_a_task_is_finished_if_it_has_boxes_and_none_is_open(boxes, is_open):
    found = read(TWO.format(boxes))
    assert (len(found.tasks), len(found.ticked)) == (1 + is_open, 1 - is_open)


@pytest.mark.parametrize(
    "text",
    [
        TWO.format("~~~\n## Task 9\n```\n~~~"),
        TWO.format("- ```sh\n  ## Task 9\n  ```"),
        TWO.format("````\n```\n## Task 9\n````"),
        TWO.format("```md\n- a\n    ```\n## Task 9\n```"),
        TWO.format("```markdown\n```sh\nmake\n```\n## Task 9\n```"),
        TWO.format("```py\na\n```py\nb\n```"),
        TWO.format("<!-- old\n## Task 9\n-->"),
        TWO.format("<pre>\n\n## Task 9\n</pre>"),
        TWO.format("- a\n  ```\n## Task 9\n  ```"),
        TWO.replace("{}\n\n", "<details>\n\nx\n\n</details>\n"),
        TWO.format("> ## Task 9\n\n    ## Task 8"),
        "---\nname: x\n## Task 9\n---\n" + TWO,
    ],
)
def test_quoted_headings_are_not_structure(text):
    assert order(read(text)) == {"Task 1: A": [], "Task 2: B": [1]}


@pytest.mark.parametrize(
    "data",
    [
        PHASES.replace("\n", "\r\n").encode("utf-8-sig"),
        PHASES.replace("\n", " \t\r").encode("utf-16"),
        PHASES.replace("- ", "*\t").rstrip().encode(),
        re.sub(r"(?m)^## (.*)", r"\1\n---", PHASES).encode(),
        re.sub(r"(?m)^## (Phase.*)", r"## 🚀 **\1** ##", PHASES).encode(),
        re.sub(r"(?m)^", "    ", PHASES).encode(),
    ],
    ids=["crlf", "utf-16", "tabs", "setext", "decorated", "indented"],
)
def test_a_plan_reads_the_same_however_it_is_saved(data):
    assert order(read_plan(data)) == CHAIN
    assert keys(read_plan(data)) == keys(read(PHASES))


@pytest.mark.parametrize(
    ("text", "old", "new", "changed"),
    [
        (PHASES, "[ ] T001", "[x] T001", 0),
        (PHASES, "[ ]", "[X]", 0),
        (PHASES, "T00", "T01", 0),
        (PHASES, "Phase 2: Writer", "Phase 7: Writer ✅", 0),
        (PHASES, "settings, which", "settings,\n  which", 0),
        (PHASES.replace("Phase", "Fase"), "Fase 2", "Fase 7", 0),
        ("## 1. Python 3\n- [ ] 1.1 a", "Python 3", "Python 4", 1),
        (TWO + "## Python 3\n- [ ] a", "Python 3", "Python 4", 1),
        (TWO + "## 3 retries\n- [ ] a", "3 retries", "5 retries", 1),
        (PHASES, "API", "command line", 0),
        (PHASES, "\n## Phase 2", "\n---\n\n## Phase 2", 0),
        (PHASES, "parallel work", "parallel work\n## Phase 9\n- [ ] More", 0),
        (PHASES, "Test the writer", "Test the reader", 1),
        (STEPS, " 2.", " 12.", 0),
        (STEPS, "[ ]* 2.2", "[x] 2.2", 0),
        (STEPS, "Write it", "Write that", 1),
        (TWO.format("```\n- [ ] a\n```"), "[ ]", "[x]", 0),
        (TWO.format("- 1.5 seconds"), "1.5", "2.5", 1),
        ("- A\n- B\n- C\n  After: 1", "After: 1", "- **After:** 1, 2", 0),
        ("- A\n- B\n  After: 1", "\n  After: 1", "", 0),
    ],
)
def test_only_an_edit_changes_a_key(text, old, new, changed):
    assert old in text
    assert len(keys(read(text)) - keys(read(text.replace(old, new)))) == changed


@pytest.mark.parametrize(
    ("text", "in_order"),
    [
        ("# Task 1\n- [ ] a\n# Task 2\n- [x] b\n# Task 3\n- [x] c\n# Task 4\n- [ ] d", False),
        ("- A\n- [x] B\n  After: 1\n- [x] C\n  After: 2\n- D\n  After: 3", False),
        ("- A\n- [x] B\n- [x] C\n- D", True),
    ],
)
def test_order_survives_finished_steps(text, in_order):
    found = read(text, in_order=in_order)
    first, last = found.tasks
    assert last.after == [first.key, found.ticked[1]]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, {"B": [], "C": [], "A": [1, 2], "D": []}),
        ({"in_order": True}, {"B": [], "C": [1], "A": [2], "D": [3]}),
        ({"in_order": True, "as_list": True}, {"A": [], "B": [1], "C": [2], "D": [3]}),
    ],
)
def test_predecessors_come_first(options, expected):
    assert order(read("- A\n  After: 3 and #4.\n- [x] Z\n- B\n- C\n- D", **options)) == expected


def test_the_longest_chain_can_run_backwards():
    text = "".join(f"- T{n}\n  After: {n + 1}\n" for n in range(1, MAX_TASKS)) + "- Last"
    assert [*order(read(text)).values()] == [[], *([n] for n in range(1, MAX_TASKS))]
    assert refusal(text + "\n  After: 1").line == 1


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("## Notes\n- [ ] Stray\n" + TWO, 2),
        (TWO + "## Out of scope\n- [ ] Stray", 7),
        ("- [ ] A\n- [ ] B\n\nDeferred:\n- [ ] C", 5),
        (STEPS.replace("[ ]", "[x]") + "- [ ] Stray", 13),
        (TWO + "```\n## Task 3: C", 6),
        ("- A\n- B\n  After: task 1", 2),
    ],
)
def test_what_may_be_lost_is_named_in_a_warning(text, line):
    (warning,) = read(text).warnings
    assert f"line {line} " in f"{warning} "


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("- [ ] Stray\n" + TWO, 1),
        ("## Prerequisites\n- [x] Agreed\n- [ ] Stray\n" + PHASES, 3),
        ("- [ ] Stray\n\n" + STEPS, 1),
        ("# Release notes\n- [ ] Stray\n" + TWO, 2),
        (TWO.format("- [x] a") + "- [x] b\n## Release\n- [ ] Stray", 8),
        ("- [ ] A\n- [ ] B\n- [ ] C\n- [ ] D\n\n<details>\n- [ ] E\n</details>", 7),
        ("- [ ] Add coupons\n\n> [!todo]\n> - [ ] Fix the tax", 4),
    ],
    ids=["above", "section", "steps", "title", "finished", "html", "callout"],
)
def test_an_open_checkbox_that_no_task_has_is_refused(text, line):
    with pytest.raises(TaskFileError, match=rf"^line {line} has an open checkbox that no task has$"):
        read(text)


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("- A\n- B\n  After: 2", 2),
        ("- A\n- B\n  After: 3\n- C\n  After: 2", 2),
        ("- A\n- B\n  After: 0", 2),
        ("- A\n  After: 3\n- B", 1),
    ],
)
def test_a_plan_that_cannot_run_is_refused(text, line):
    assert refusal(text).line == line


@pytest.mark.parametrize(
    ("text", "line"),
    [("# Task 1\n" * (MAX_TASKS + 1), 0), (TWO + "\n" * 250_000, 0), (TWO + "x" * MAX_TEXT, 5)],
    ids=["tasks", "lines", "characters"],
)
def test_a_plan_past_a_limit_is_refused(text, line):
    with pytest.raises(TaskFileError) as caught:
        read(text)
    assert caught.value.line == line
