"""A file's numbers give an order, each open phase is a step, and what the author has withdrawn is not sent."""

import pytest

from fleettrio.runs.reading.task_file import CONTEXT
from tests.support.plan_files import keys, order, read

PHASES = "## Phase 1: Table\n- [ ] Add it\n## Phase 2: Writer\n- [ ] Write it\n"
NUMBERS = PHASES.replace("Phase 1:", "1.").replace("Phase 2:", "2.")
GROUPS = "## Phase 1: Store\n### Task 1: Table\na\n### Task 2: Writer\nb\n"
THREE = "## Task 1: Table\nAdd it.\n## {}\n## Task 3: Page\nShow it."


def predecessors(found):
    return [*order(found).values()]


def chain(count):
    return [[n] if n else [] for n in range(count)]


@pytest.mark.parametrize(
    "text",
    [
        "1. Add the cart page.\n2. Then list every page in the index.",
        "1) A\n1) B",
        "1. [ ] A\n2. [x] Z\n3. [ ] B",
        "- [ ] 1. A\n- [ ] **2.** B",
        "- [ ] 1.1 A\n- [ ] 1.2 B",
        "- a) A\n- b) B",
        "1.Add A\n2.Add B",
        "- Step 1: A\n- Step 2: B",
        "Step 1: Add A\nStep 2: Add B",
        "## Server\n1. [ ] A\n## Client\n1. [ ] B",
        "## Phase 1: Export\n- [ ] Task: Write failing tests\n    - [ ] Cover it\n- [ ] Task: Make them pass",
        "## Export\n- [ ] Task: A\n- [ ] Task: B",
        "## Phase 2\n- [ ] A\n- [ ] B",
        "## Task 1\n- [ ] A\n## Final task\n- [ ] B",
    ],
)
def test_the_items_of_a_numbered_list_or_of_a_single_phase_run_in_order(text):
    found, flat = read(text), read(text, as_list=True)
    assert (found.format, predecessors(found), predecessors(flat)) == ("list", [[], [1]], [[], []])
    assert keys(found) == keys(flat)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("1. A\n2. B\n3. C\n   After: 1", [[], [], [1]]),
        ("## Now\n1. [ ] A\n2. [ ] B\n## Any time\n- [ ] C", [[], [1], []]),
        ("## Now\n- [ ] A\n- [ ] B\n## Notes\n1. Be brief\n2. Keep the API", [[], []]),
    ],
    ids=["declared", "bullets", "context"],
)
def test_numbers_order_only_the_tasks_that_have_them_and_yield_to_a_declared_order(text, expected):
    assert predecessors(read(text)) == expected


@pytest.mark.parametrize("marker", ["{n}. - [{tick}]", "- {n}. [{tick}]", "- - [{tick}]", "{n}) * [{tick}]"])
def test_a_checkbox_counts_behind_several_markers(marker):
    text = f"{marker.format(n=1, tick='x')} Add the table\n{marker.format(n=2, tick=' ')} Add the page"
    assert order(read(text)) == {"Add the page": []}
    assert keys(read(text)) == keys(read("- Add the table\n- Add the page"))
    assert order(read(THREE.format(f"Task 2: Cache\n{marker.format(n=1, tick='x')} Drop it"))).keys() == {
        "Task 1: Table",
        "Task 3: Page",
    }


@pytest.mark.parametrize(
    ("text", "position"),
    [
        (PHASES + "## Phase 3: Command\nAdd the command.", 2),
        (PHASES + "## Phase 3: Verification\nAdd the command.\n## Notes\nBe brief.", 2),
        ("## Phase 0: Start\nAdd the command.\n" + PHASES, 0),
        (PHASES.replace("## Phase 2", "## Phase 1b: Command\nAdd the command.\n## Phase 2"), 1),
        (PHASES + "## Phase 3: Command\nNo new dependencies are needed.\nAdd the command.", 2),
        (PHASES + "## Phase 3: Command\nNo setup is needed. Add the command.", 2),
        ("# Backlog\n" + PHASES + "## Phase 3: Command\nAdd the command.", 2),
        (PHASES + "# Phase 3: Add the command", 2),
        (PHASES + "## Final Phase\nAdd the command.", 2),
        (NUMBERS + "## 3. Command\nAdd the command.", 2),
        (GROUPS + "## Phase 2: Command\nAdd the command.", 2),
        ("## Fase 1\n- [ ] T001 a\n## Fase 2\n- [ ] T002 b\n## Fase 3\nAdd the command.", 2),
        ("## Phase 1\n- [ ] 1. A\n  - [ ] 1.1 a\n- [ ] 2. B\n## Phase 2\nAdd the command.", 2),
    ],
)
def test_a_phase_without_a_checkbox_is_a_step(text, position):
    found = read(text)
    assert (predecessors(found), found.warnings) == (chain(3), ())
    has_it = ["Add the command" in task.text.partition(CONTEXT)[0] for task in found.tasks]
    assert has_it == [at == position for at in range(3)]


@pytest.mark.parametrize(
    "text",
    [
        PHASES + "## Notes\nAdd nothing else.",
        PHASES + "## Parallel work\n### Phase 2 (after the table)\nRun both at once.",
        PHASES + "## Phase 2 in detail\nWrite it well.",
        PHASES + "## Future work\n### Phase 3: Command\nAdd the command.",
        PHASES + "## Phase 3: Command (deferred)\nAdd the command.",
        PHASES + "## Phase 3: Command ✅\nAdd the command.",
        NUMBERS + "## 3. Notes\nBe brief.",
        "## 0. Background\nWe sell fruit.\n" + NUMBERS + "## 3. Open points\nNone so far.",
    ],
)
def test_other_prose_is_no_step(text):
    assert predecessors(read(text)) == chain(2)


@pytest.mark.parametrize(
    "words",
    [
        "No set-up is needed: the project exists.",
        "**Purpose**: No new tasks for this feature",
        "Nothing to do.",
        "This phase needs no work.",
        "N/A",
        "**Status**: ✅ Already done (see the last plan)\n\n- Test data exists",
    ],
)
def test_a_phase_that_needs_no_work_is_left_out_and_named(words):
    found = read(f"## Phase 0: Setup\n{words}\n{PHASES}")
    assert (predecessors(found), [warning.endswith("line 1") for warning in found.warnings]) == (chain(2), [True])


@pytest.mark.parametrize(
    "words",
    [
        "No setup is needed. Show the total.",
        "Show the total.\nNo further work is needed.",
        "No changes are needed for Linux; Windows lacks the total.",
        "None of the pages has a total.",
        "Done: when the total shows",
    ],
)
def test_a_phase_that_only_lacks_one_kind_of_work_is_a_step(words):
    assert predecessors(read(f"{PHASES}## Phase 3: Total\n{words}")) == chain(3)


@pytest.mark.parametrize(
    "title",
    [
        "Task 2: ~~Drop the cache~~ SKIPPED",
        "~~Task 2~~: <del>Drop the cache</del>",
        "Task 2: ~~Drop the cache~~",
        "~~Task 2: Drop the cache~~ (moved to the next plan)",
        "Task 2: Drop the cache SKIPPED",
        "Task 2: Drop the cache (cancelled)",
        "Task 2: Drop the cache (Deferred to the next release)",
        "[SKIPPED] Task 2: Drop the cache",
        "Task 2: [REMOVED] Drop the cache",
        "Task 2: Drop the cache — WON'T DO",
        "Task 2: Drop the cache ❌ CANCELLED",
        "Task 2: Drop the cache\n**Status:** Skipped - it is still in use",
    ],
)
@pytest.mark.parametrize("body", ["Delete it.", "- [ ] Delete it."])
def test_a_withdrawn_step_is_not_sent(title, body):
    found = read(THREE.format(f"{title}\n{body}"))
    assert order(found) == {"Task 1: Table": [], "Task 3: Page": [1]}
    assert not any("Delete it" in task.text for task in found.tasks)
    assert found.warnings[0] == "a withdrawn step is left out, at line 3"


@pytest.mark.parametrize(
    "title",
    [
        "Task 2: Use ~~Redis~~ PostgreSQL",
        "Task 2: ~~Use Redis~~ Use PostgreSQL",
        "Task 2: Mark the order as SKIPPED",
        "Task 2: Add the state: CANCELLED",
        "Task 2: Add a filter (cancelled orders)",
        "Task 2: Replace the old call (removed in 3.0)",
        "Task 2: Orders - Cancelled",
        "Task 2: Add the states\n- CANCELLED",
        "Task 2: Add the states\n- Status: cancelled orders are grey",
    ],
)
def test_the_same_words_in_a_steps_subject_keep_it_open(title):
    assert predecessors(read(THREE.format(title))) == chain(3)


@pytest.mark.parametrize(
    "text",
    [
        "- A\n- ~~B~~ SKIPPED",
        "- [ ] A\n- [ ] ~~B~~ (no longer needed)",
        "- [ ] 1. A\n  - [ ] 1.1 a\n- [ ] 2. ~~B~~\n  - [ ] 2.1 b",
    ],
)
def test_a_withdrawn_item_is_not_sent(text):
    assert [task.title[-1] for task in read(text).tasks] == ["A"]
