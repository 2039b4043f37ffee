"""The files of Task Master, beads and Ralph, and JSON lists that declare an order."""

import json

import pytest

from fleettrio.runs.reading.task_file import TaskFileError
from tests.support.plan_files import keys, order, read, refusal


def lines(*records):
    return "\n".join(map(json.dumps, records))


def inside(key, *records):
    """Return an object with a list whose first record is on line 2."""
    return f'{{"{key}": [\n' + ",\n".join(map(json.dumps, records)) + "]}"


def task(name, *after, status="pending", **fields):
    return {"id": name, "title": f"T{name}", "status": status, "dependencies": after, **fields}


def bead(name, *after, status="open", link="blocks", **fields):
    links = [{"issue_id": name, "depends_on_id": other, "type": link} for other in after]
    return {"id": name, "title": name, "status": status, "issue_type": "task", "dependencies": links, **fields}


def child(name, parent, *after, **fields):
    record = bead(name, *after, **fields)
    record["dependencies"].append({"depends_on_id": parent, "type": "parent-child"})
    return record


def epic(name, *after, **fields):
    return bead(name, *after, issue_type="epic", **fields)


def story(name, **fields):
    return {"id": name, "title": name, "passes": False, **fields}


def issue(number, *blockers):
    nodes = [{"number": other, "state": state, "url": f"{repo}/{other}"} for repo, other, state in blockers]
    return {"number": number, "url": f"ours/{number}", "title": f"I{number}", "blockedBy": {"nodes": nodes}}


TASKS = [task(1, "3"), task(2, status="done"), task("3", 2, status="in-progress"), task(4, 1.2, "4.1")]
TASK_ORDER = {"T3": [], "T1": [1], "T4": [2]}
BEADS = [
    bead("epic", issue_type="epic"),
    bead("bot", issue_type="agent"),
    bead("a", "b", "old", status="blocked"),
    bead("b", "epic", link="parent-child", status="in_progress"),
    bead("old", "old", "gone", status="closed"),
]


@pytest.mark.parametrize(
    ("text", "expected", "tasks"),
    [
        (lines({"tasks": TASKS}), "taskmaster", TASK_ORDER),
        (lines({"master": {"tasks": TASKS}, "other": {"tasks": []}}), "taskmaster", TASK_ORDER),
        (lines({"master": {"tasks": []}, "other": {"tasks": TASKS}}), "taskmaster", TASK_ORDER),
        (lines({"only": {"tasks": TASKS}}), "taskmaster", TASK_ORDER),
        (lines(*BEADS), "beads", {"b": [], "a": [1]}),
        (json.dumps(BEADS, indent=2), "beads", {"b": [], "a": [1]}),
        (
            lines(bead("a", dependencies=[{"id": "b", "dependency_type": "blocks"}]), bead("b")),
            "beads",
            {"b": [], "a": [1]},
        ),
        (
            inside("userStories", story("a"), story("b", priority=10), story("c", priority=2), story("d", priority=2)),
            "ralph",
            {"c": [], "d": [1], "b": [2], "a": [3]},
        ),
        (lines([story("a"), story("b", passes=True), {"description": "c"}]), "ralph", {"a": [], "c": [1]}),
        (inside("stories", story("a", dependsOn=["c"]), story("b"), story("c")), "ralph", {"b": [], "c": [], "a": [2]}),
        (
            lines(epic("two", "one"), child("c", "inner"), child("inner", "two", issue_type="epic"))
            + lines(epic("one", "a", "b"), child("a", "one"), child("b", "one"), bead("d", "two", link="waits-for")),
            "beads",
            {"a": [], "b": [], "c": [1, 2], "d": [3]},
        ),
        (
            lines(
                bead("a", "e", "pin", defer_until="2001-01-01T00:00:00Z"), epic("e"), child("x", "e", status="closed")
            )
            + lines(bead("b", "bad", link="conditional-blocks"), bead("bad", status="closed", close_reason="Failed"))
            + lines(bead("p", pinned=True), bead("t", is_template=True), bead("w", ephemeral=True))
            + lines(bead("m", issue_type="molecule"), bead("pin", status="closed")),
            "beads",
            {"a": [], "b": []},
        ),
        (
            inside("tasks", task(2, subtasks=[task(1, 11), task(2, "12.1"), task(3, 1)]), task(1), task(11), task(12)),
            "taskmaster",
            {"T1": [], "T11": [], "T12": [], "T2": [2, 3]},
        ),
        (lines({"id": "x", "text": "A", "after": ["y"]}, {"id": "y", "text": "B"}), "list", {"B": [], "A": [1]}),
        (inside("tasks", {"n": 1, "text": "A"}, {"n": 2, "text": "B", "after": [1]}), "list", {"A": [], "B": [1]}),
        (lines([issue(2, ("ours", 1, "OPEN"), ("ours", 9, "CLOSED")), issue(1)]), "list", {"I1": [], "I2": [1]}),
    ],
)
def test_open_records_are_tasks_in_their_declared_order(text, expected, tasks):
    found = read(text)
    assert (found.format, order(found), found.warnings) == (expected, tasks, ())


@pytest.mark.parametrize(
    ("text", "titles", "named"),
    [
        (inside("tasks", task(1, 77)), ["T1"], ["77"]),
        (inside("tasks", task(71, status="deferred"), task(72, 71), task(73, 72), task(4)), ["T4"], ["71", "72", "73"]),
        (lines({"master": {"tasks": [task(1)]}, "side": {"tasks": [task(2)]}}), ["T1"], ["side"]),
        (lines(bead("x-1", issue_type="epic"), bead("x-2", "x-1")), [], ["x-1", "x-2"]),
        (lines(epic("x-1", status="deferred"), child("x-2", "x-1"), bead("a")), ["a"], ["x-1", "x-2"]),
        (lines(epic("e", defer_until="2999-01-01T00:00:00.123456789+02:00"), child("x-2", "e")), [], ["x-2"]),
        (
            lines(bead("x-1", issue_type="gate"), bead("x-2", "x-1"), epic("e", "x-2"), child("x-3", "e"), bead("a")),
            ["a"],
            ["x-1", "x-2", "x-3"],
        ),
        (
            lines(bead("a"), bead("x-2", "a", link="conditional-blocks"), bead("x-3", status="blocked")),
            ["a"],
            ["x-2", "x-3"],
        ),
        (inside("tasks", task(71, subtasks=[task(1, "72.1")]), task(72, 71)), ["T71", "T72"], ["71", "72"]),
        (lines(bead("x-1", dependency_count=1)), ["x-1"], ["x-1"]),
        (lines([issue(1), issue(72, ("theirs", 1, "OPEN"))]), ["I1"], ["72", "theirs/1"]),
    ],
)
def test_what_is_absent_or_left_out_is_named(text, titles, named):
    found = read(text)
    assert [*order(found)] == titles
    assert [name for name in named if name not in " ".join(found.warnings)] == []


@pytest.mark.parametrize(("state", "title"), [('{"currentTag": "search"}', "T2"), ('{"currentTag": ', "T1")])
def test_the_current_tag_is_read(tmp_path, state, title):
    (tmp_path / "tasks").mkdir()
    (tmp_path / "state.json").write_text(state)
    text = lines({"master": {"tasks": [task(1)]}, "search": {"tasks": [task(1, title="T2")]}})
    found = read(text, file=tmp_path / "tasks/tasks.json")
    assert [*order(found)] == [title]
    assert keys(read(text)) <= keys(found)


def test_a_closed_blocker_is_named_but_passes_on_no_order():
    found = read(lines(bead("a"), bead("b", "a", status="closed"), bead("c", "b")))
    assert [each.after for each in found.tasks] == [[], found.ticked]


def test_any_file_can_be_chained():
    found = read(lines(bead("a", "c"), bead("b", status="deferred"), bead("c"), bead("d")), in_order=True)
    assert order(found) == {"c": [], "a": [1], "d": [2]}


def test_a_task_has_all_that_its_record_says():
    subtasks = [task(8, details="open part"), task(9, status="done", details="old part")]
    record = task(1, description="why", details="how", testStrategy="proof", subtasks=subtasks)
    (found,) = read(inside("tasks", record), "tasks.json").tasks
    assert found.text.startswith("T1\n\nwhy\n")
    assert all(part in found.text for part in ("how", "proof", "[ ] T8", "open part", "[x] T9", "tasks.json"))
    assert "old part" not in found.text
    record = story("a", acceptanceCriteria=["one", "two"], files={"new": "é.py"}, notes="careful")
    (found,) = read(lines({"description": "the goal", "userStories": [record]})).tasks
    assert all(part in found.text for part in ("- one\n- two", "é.py", "careful", "the goal"))


@pytest.mark.parametrize(
    ("change", "is_edit"),
    [
        ({"status": "done", "updatedAt": "today"}, False),
        ({"status": "deferred"}, False),
        ({"id": 7, "dependencies": [2], "priority": "low"}, False),
        ({"subtasks": [task(1, status="done", details="how\n<info added on today>\nIt works.")]}, False),
        ({"description": "- [x] cafe\u0301\r\n"}, False),
        ({"description": "- [ ] tea"}, True),
        ({"subtasks": [task(1, details="how else")]}, True),
    ],
)
def test_only_an_edit_changes_a_key(change, is_edit):
    record = task(1, description="- [ ] café", subtasks=[task(1, details="how")])
    before, after = (keys(read(inside("tasks", each, task(2)))) for each in (record, record | change))
    assert (before != after) == is_edit


@pytest.mark.parametrize(
    ("text", "line"),
    [
        (inside("tasks", task(1, details='"{['), task(2, 3), task(3, 2)), 3),
        (inside("tasks", task(1, subtasks=[task(1)]), task("1")), 3),
        (inside("tasks", task(1), task(2, [1])), 3),
        (inside("tasks", task(1, subtasks=7)), 2),
        (inside("tasks", task(1), None), 1),
        (lines({"one": {"tasks": []}, "two": {"tasks": []}}), 1),
        (lines(bead("a"), bead("b", "b")), 2),
        (lines(bead("a"), bead("b", title=["x"])), 2),
        (lines(bead("a"), bead("b", description="\ud800")), 2),
        (lines(bead("a"), 7), 2),
        (lines(child("a", "b"), child("b", "a")), 1),
        (inside("userStories", story("a", passes="no")), 2),
        (inside("userStories", story("a", title="")), 2),
        (lines({"n": 1, "text": "A"}, {"n": 2, "text": "B", "after": [3]}), 2),
        (lines({"n": 1, "text": "A", "after": True}), 1),
    ],
)
def test_a_file_that_cannot_run_is_refused(text, line):
    assert refusal(text).line == line


@pytest.mark.parametrize("rest", ['{"id": "b", ', '{"id":' * 100_000], ids=["cut", "deep"])
def test_invalid_json_is_refused_with_its_line(rest):
    with pytest.raises(TaskFileError) as caught:
        read(f"{lines(bead('a'))}\n{rest}")
    assert caught.value.line == 2
