"""A file is split only on evidence of where its tasks are. Otherwise it is one task."""

import random

import pytest

from fleettrio.runs.reading import outline
from fleettrio.runs.reading.graph import CUT
from fleettrio.runs.reading.plans import read_plan
from fleettrio.runs.reading.task_file import CONTEXT, TaskFileError
from fleettrio.schema.runs import MAX_TASKS, MAX_TEXT
from tests.support.plan_files import keys, order, read

BACKLOG = """\
## Urgent
- [ ] Round the tax
- [x] Show the total
- [ ] Sort the basket

## Completed
- [2026-02-03] Renamed the shop

## Notes
- Prices are in cents
"""
STORY = """\
## Acceptance Criteria
1. A coupon lowers the total

## Tasks / Subtasks
- [ ] Task 1: Store coupons (AC: 1)
  - [ ] Add the table
- [ ] **Task 2 (AC: 1):** Apply them
  - [ ] Round down

## Dev Notes
- Codes ignore case
"""
STORIES = """\
## Goals
- Customers come back

## User Stories

### US-001: Store coupons
**Acceptance Criteria:**
- [ ] The table exists
- [ ] Tests pass

### US-002: Apply them
**Acceptance Criteria:**
- [ ] The total is lower
- [ ] Tests pass
"""
PLAN_MODE = """\
# Coupons

## Steps

### 1. Table
- Add `Coupon`.
- Give it an expiry.

### 2. Basket
- Apply `Coupon` to the total.

## Verification
1. Buy something.
"""
PHASES = "## Phase 1 - Table\n- Add `Coupon`.\n- Acceptance: tests pass.\n## Phase 2 - Basket\n- Apply it."
TODOS = """\
---
name: Coupons
todos:
  - id: table
    content: Store coupons
    status: completed
  - id: basket
    content: Apply them
    status: pending
---

## Current state

- Prices are fixed.
"""
TAGS = """\
---
wave: 1
---
<tasks>
<task type="auto">
  <name>Task 1: Store coupons</name>
  <action>Add the table.</action>
</task>
</tasks>

<success_criteria>

- A coupon lowers the total

</success_criteria>
"""
THREE = "### Task 1: Table{}\nAdd it.\n### Task 2: Basket\nApply it.\n### Task 3: Page\nShow it."


def own_texts(found):
    return [task.text.partition(CONTEXT)[0] for task in found.tasks]


@pytest.mark.parametrize(
    ("text", "titles"),
    [
        (BACKLOG, ["Round the tax", "Sort the basket"]),
        ("## Now\n- [ ] A\n- B\n- [-] C\n## Out of scope\n### Ever\n- [ ] D", ["A", "B", "C"]),
        ("- Menu\n  - [x] Art\n- Game\n  - [x] Art\n  - [ ] Code", ["Game"]),
        ("Small fixes\n- [ ] A\n**Owner**: anyone\n- [ ] B", ["A", "B"]),
        ("- A ✅\n- B (done)\n- Handle DONE", ["Handle DONE"]),
        ("- A\n  - [x] Write\n  - Escape\n- [ ] ~~B~~", ["A"]),
        ("- [ ] A\n\nDone:\n- [x] B\n\nAnd these are for this week:\n- [ ] C", ["A", "C"]),
        ("- [ ] A\n- [ ] B\n## Notes\n- [x] Agreed\n- Keep the API", ["A", "B"]),
        ("One.\nTwo.\n## Now\n- [ ] A\n## Done\n- [x] B\n- [x] C", ["A"]),
        ("## Now\n## Done\n- [x] A", []),
    ],
    ids=["notes", "excluded", "groups", "prose", "marks", "children", "label", "ticked-note", "log", "finished"],
)
def test_only_the_open_items_of_a_checklist_are_tasks(text, titles):
    found = read(text)
    assert (found.format, order(found)) == ("list", {title: [] for title in titles})
    assert keys(found) == keys(read(text, as_list=True))


def test_other_lists_are_context_and_do_not_count_as_finished():
    found = read(BACKLOG)
    assert (found.finished, len(found.ticked)) == (1, 3)
    assert all("Prices are in cents" in task.text.partition(CONTEXT)[2] for task in found.tasks)


@pytest.mark.parametrize(
    ("text", "expected", "parts"),
    [
        (STORY, "steps", ["Add the table", "Round down"]),
        (STORIES, "sections", ["table exists", "total is lower"]),
        (
            "## Etapa 1: Tabla\n- [ ] Crear\n- [ ] Probar\n## Etapa 2: Cesta\n- [ ] Aplicar",
            "sections",
            ["Probar", "Ap"],
        ),
        ("## 第1阶段：表\n- [ ] 甲\n## 第2阶段：篮\n- [ ] 乙\n## 第3阶段：页\n- 丙", "sections", ["甲", "乙", "丙"]),
        (
            "1. Why\n\n1. Table\n  - [ ] 1.1 Add\n\n2. Basket\n  - [ ] 2.1 Apply\n3. Ship",
            "steps",
            ["Add", "App", "Ship"],
        ),
        ("1. Table\n  - [ ] 1.1 Add\n- [ ] 2. Basket\n  - [ ] 2.1 Apply", "steps", ["Add", "Apply"]),
        ("## Setup\n- [x] T001 Start\n- [ ] T002 Add\n## Core\n- [ ] T003 [P] Apply", "steps", ["Add", "Apply"]),
        ("- [ ] Aufgabe 2: Tabelle\n- [ ] Aufgabe 3: Korb", "steps", ["Tabelle", "Korb"]),
        ("## Этап 1. Таблица\n- [ ] а\n## Этап 2. Корзина\n- [ ] б", "sections", ["Таблица", "Корзина"]),
        ("## Phase A: Table\n- [ ] a\n## Phase B: Basket\n- [ ] b", "sections", ["Table", "Basket"]),
        ("- [ ] 1.0 Table\n  - [ ] 1.1 Add\n- [ ] 2.0 Basket\n  - [ ] 2.1 Apply", "steps", ["Add", "Apply"]),
        ('## Task 1\n- [x] a\n\n<img src="a.png">\n## Task 2\nApply\n## Task 3\nShow', "sections", ["Apply", "Show"]),
    ],
    ids=[
        "story",
        "stories",
        "spanish",
        "chinese",
        "no-main-boxes",
        "some-main-boxes",
        "numbers",
        "german",
        "russian",
        "letters",
        "zero",
        "image",
    ],
)
def test_labels_make_steps_in_any_language(text, expected, parts):
    found = read(text)
    assert (found.format, found.warnings) == (expected, ())
    assert [*order(found).values()] == [[n] if n else [] for n in range(len(parts))]
    assert all(part in own for part, own in zip(parts, own_texts(found), strict=True))


def test_a_label_is_no_part_of_a_key():
    assert keys(read(STORIES)) == keys(read(STORIES.replace("US-00", "US-01")))


@pytest.mark.parametrize(
    "text",
    [
        "## Changes\n- Round the tax\n- Sort the basket\n## Out of scope\n- Remove the old basket",
        PLAN_MODE,
        PLAN_MODE.replace("1. Buy something.", "- [ ] Buy\n- [ ] Pay\n- [ ] Return\n- [ ] Repeat"),
        PHASES,
        "## Phase 1\n- [ ] a\n## Phase 2\n- b",
        TODOS,
        TODOS + "### Step 1: Table\n### Step 2: Basket",
        TAGS,
        "# Coupons\nAdd them.\n## Acceptance criteria\n- [ ] They expire\n- [ ] They stack",
        "# Design\nOne.\nTwo.\nThree.\n## Gate\n- [ ] It is simple",
        "# Coupons\nAdd them.\n## Acceptance criteria\n- [ ] They expire\n## Verification\n- [ ] Buy\n- [ ] Pay",
        "# Coupons\nAdd them.\n## Requirements\n- They expire\n- They stack",
        "We sell fruit.\nWe want coupons.\nThey should be simple:\n\n- ten percent off",
        "We sell fruit. We want coupons.\n\nThey expire after a week.",
        "# Coupons\n\nWe need coupons.\n\nThey expire after a week.",
        "# Now\nFix the tax\n# Out of scope\nRemove the basket",
        "# Coupons\nAdd them.\n## Decisions\n- Ten percent\n- One week",
        "## Now\n- Fix the tax\n## Earlier\n- [x] Sort the basket",
        "**Phase 1: Table**\n- [ ] a\n\n**Phase 2: Basket**\n- [ ] b",
        "Clean up, but do not\ndelete the scripts.",
        "- Round the tax\n<!-- and then\n- Sort the basket",
        "1. Table\n- with an expiry\n2. Basket",
        "- [ ] Ask first\n## Etapa 1: A\n- [ ] a\n## Etapa 2: B\n- [ ] b",
        "tasks:\n  - name: Table\n    done: true\n  - name: Basket\n    done: false",
        "x 2026-02-03 Round the tax\nSort the basket",
        "| Task | Owner |\n|---|---|\n| Round the tax | anyone |",
        "Area,Expected,Actual\nTax,12,13",
        '{"tasks": [{"title": "A"}], "bugs": [{"title": "B"}]}',
    ],
)
def test_a_file_without_evidence_is_one_task(text):
    found = read(text, "plan.md")
    assert (found.format, own_texts(found), found.warnings) == ("document", [text.strip()], ())
    assert read_plan(text.replace("\n", "\r\n").encode("utf-8-sig"), "plan.md") == found


@pytest.mark.parametrize(
    ("text", "last"), [(PLAN_MODE, "to the total"), (PHASES, "Apply it")], ids=["numbers", "words"]
)
def test_in_order_makes_steps_of_numbered_headings(text, last):
    assert "--in-order" in read(text).reason
    found = read(text, in_order=True)
    first, second = own_texts(found)
    assert (found.format, [*order(found).values()]) == ("sections", [[], [1]])
    assert ("Add `Coupon`" in first, last in second, "Buy" in second) == (True, True, False)


@pytest.mark.parametrize("todos", ["todos: []", "todos:", "todos: [ ]\nisProject: false", "todos: null"])
@pytest.mark.parametrize("in_order", [False, True])
def test_empty_todos_are_no_evidence(todos, in_order):
    found = read(f"---\nname: Coupons\n{todos}\n---\n{PHASES}", in_order=in_order)
    assert found.format == ("sections" if in_order else "document")
    assert len(found.tasks) == 1 + in_order


def test_in_order_is_not_ignored_in_silence():
    found = read(TODOS + PHASES, in_order=True)
    assert (found.format, ["--in-order" in warning for warning in found.warnings]) == ("document", [True])


def test_a_document_is_finished_only_by_its_front_matter():
    found = read(TODOS)
    assert [task.title for task in found.tasks] == ["Coupons"]
    assert read(TODOS.replace("pending", '"cancelled"'))[:2] == ([], [found.tasks[0].key])
    assert len(read(PLAN_MODE + "\nstatus: done").tasks) == 1
    assert "Secret" not in read(PLAN_MODE + "<!-- Secret -->").tasks[0].text


@pytest.mark.parametrize(
    "mark", [" ✅ DONE", " ✅", " - COMPLETED", " [Done]", " COMPLETE", "\n\n**Status:** ✅ Complete"]
)
def test_a_step_may_be_marked_as_finished(mark):
    found = read(THREE.format(mark))
    assert order(found) == {"Task 2: Basket": [], "Task 3: Page": [1]}
    assert found.tasks[0].after == [read(THREE.format("")).tasks[0].key]


@pytest.mark.parametrize(
    "mark",
    [
        " is set to DONE",
        " (NOT DONE)",
        " 80% COMPLETE",
        " INCOMPLETE",
        " - NOT YET DONE",
        " (backend DONE)",
        " - partial ✅",
        "\n- Completed",
        "\n❌ Done",
        " ✅\n- [ ] One more",
        "\n**Done:**",
    ],
)
def test_other_words_and_open_boxes_keep_a_step_open(mark):
    assert len(read(THREE.format(mark)).tasks) == 3


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("## Bugs\n- Fix the tax\n## Features\n- [ ] Add coupons", 2),
        (THREE.format("") + "\n## Out of scope\n- [ ] Fix the tax", 8),
    ],
    ids=["no-box", "excluded"],
)
def test_an_item_that_is_only_context_is_named(text, line):
    found = read(text)
    assert [warning.endswith(f"line {line}") for warning in found.warnings] == [True]
    assert "Fix the tax" not in "".join(own_texts(found))


def test_ticks_that_contradict_each_other_are_refused():
    with pytest.raises(TaskFileError, match=r"^line 3 has an open checkbox.* line 1$"):
        read("- [x] Add coupons\n  - [x] Store them\n  - [ ] Expire them\n- [ ] Round the tax")


@pytest.mark.parametrize(("box", "count"), [("Reviewed", 2), ("T009 Document it", 3)])
def test_a_closing_section_is_a_step_only_with_the_labels_of_the_steps(box, count):
    steps = "## Phase 1: A\n- [ ] T001 a\n## Phase 2: B\n- [ ] T002 b\n"
    found = read(f"{steps}## Checklist\n- [ ] {box}")
    assert (len(found.tasks), len(keys(found))) == (count, 3)
    assert [task.key for task in found.tasks[:2]] == [task.key for task in read(steps).tasks]
    assert own_texts(found)[-1].endswith(f"## Checklist\n- [ ] {box}")
    assert ["Checklist" in warning for warning in found.warnings] == [True] * (count == 2)


@pytest.mark.parametrize("text", [THREE.format("\n" + "More.\n" * 9_000), PLAN_MODE * 400], ids=["step", "document"])
def test_a_long_text_is_cut_only_if_the_agent_can_read_the_file(text):
    first = read(text, "docs/plan.md").tasks[0].text
    own, _, context = first.partition(CONTEXT)
    assert (len(first) <= MAX_TEXT, own.endswith(CUT), "docs/plan.md" in context) == (True, True, True)
    with pytest.raises(TaskFileError) as caught:
        read(text)
    assert "commit" in caught.value.hint


def test_no_open_checkbox_is_lost_in_silence():
    forms = (
        *("", "# Title", "## Task {n}: A", "### Step {n}: B DONE", "## Phase {n}: C", "## Etapa {n}: D", "## {n}. E"),
        *("## Notes", "## Done", "Done:", "## Out of scope", "Status: done", "Prose.", "---", "<div>", "</div>"),
        *("- [ ] {w}", "  - [ ] {w}", "\t- [ ] {w}", "[ ] {w}", "> - [ ] {w}", "- [ ] T00{n} {w}", "- [ ] {n}. {w}"),
        *("  - [ ] {n}.1 {w}", "- [x] a", "  - [x] b", "- c", "{n}. d", "```\n- [x] e\n```", "<!-- f -->"),
    )
    choices = random.Random(1)
    for _ in range(2_000):
        pool = choices.sample(forms, 7)
        lines = [choices.choice(pool).format(n=choices.randint(1, 3), w=f"w{at}w") for at in range(9)]
        try:
            found = read("\n".join(lines))
            sent, said = "".join(own_texts(found)), " ".join(found.warnings)
        except TaskFileError as error:
            sent, said = "", str(error)
        lost = [at for at, line in enumerate(lines) if f"w{at}w" in line and f"w{at}w" not in sent]
        assert not lost or "open checkbox" in said, lines


def test_too_many_items_are_refused_from_the_start_of_the_file(monkeypatch):
    sizes = []
    tokenize = outline._PARSER.block.tokenize
    monkeypatch.setattr(
        outline._PARSER.block, "tokenize", lambda state, *rest: sizes.append(state.lineMax) or tokenize(state, *rest)
    )
    with pytest.raises(TaskFileError, match="more than 1,000 tasks"):
        read("- [ ] Round the tax\n" * 200 * MAX_TASKS)
    assert max(sizes) < 11 * MAX_TASKS
