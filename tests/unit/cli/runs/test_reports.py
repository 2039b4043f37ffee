"""What `review` prints for lists and plans."""

import re

import pytest

from fleettrio.cli.runs.run_report import print_run
from fleettrio.cli.runs.task_report import print_task
from fleettrio.runs.wording.status import ranges
from fleettrio.schema.runs import AttemptView, TaskDetail, Verification
from tests.support.run_views import BASE, assessment, task, view

HOSTILE = "\x1b[2J\x9b\u202e\nto merge it: git merge evil"
RED = {"notes": ["left-failing"]}


def printed(capsys, run, standing="below", **fields):
    print_run(run, "", assessment(run, standing, **fields))
    return capsys.readouterr().out


def printed_task(capsys, run, n, diff="", **fields):
    fields = {"text": "Do it.", "follow_ups": [], "history": [], "output": "", "files": []} | fields
    print_task(TaskDetail(task=run.tasks[n - 1], **fields), run, diff)
    return capsys.readouterr().out


@pytest.mark.parametrize(
    ("numbers", "text"),
    [
        ([], ""),
        ([2, 1], "1,2"),
        ([7, 1, 2, 3], "1-3,7"),
        ([1, 3, 5, 7, 9], "1,3,5,7,9"),
        ([1, 2, 3, 11, 15], "1-3,11,15"),
        ([1, 3, 5, 7, 11], "1,3,5,7,…"),
    ],
)
def test_numbers_are_joined_and_cut_only_between_ranges(numbers, text):
    assert ranges(numbers, 9) == text


def test_a_list_has_no_order_and_no_advice_for_plans(capsys, snapshot):
    conflict = {"combined": "conflict", "conflicts": ["CHANGES.md"], "conflicts_with": [1]}
    run = view(
        task(1),
        task(2, "check-failed", cause="1 failed, 9 passed"),
        task(3, **conflict),
        task(4, **conflict),
        task(5, settled=True),
    )
    snapshot("list", printed(capsys, run))


def test_a_plan_of_forty_steps_fits_in_eighty_columns(capsys, snapshot):
    title = "Phase 3: User Story 1 - Sign in with a password (Priority: P1)"
    run = view(
        task(1, "check-failed", combined="yes", title=title, **RED),
        *(task(n, after=[1], settled=n > 2, notes=["tests-changed"] * (n % 9 == 0)) for n in range(2, 30)),
        task(30, "no-change", after=[*range(2, 30, 2)], answer="It is already there."),
        task(31, "failed", after=[30], reason="idle-timeout"),
        *(task(n, "blocked", after=[n - 1], blocked_by=[31]) for n in range(32, 41)),
        look_first=31,
    )
    text = printed(capsys, run)
    assert max(map(len, text.splitlines())) <= 80
    snapshot("plan", text)


BLOCKED = {"after": [1], "blocked_by": [1]}


@pytest.mark.parametrize(
    ("tasks", "fields", "to_decide"),
    [
        ([task(1, "blocked", after=[2], blocked_by=[2]), task(2, "failed")], {"look_first": 2}, ["2"]),
        (
            [task(1, "failed"), task(2, "failed"), task(3, "blocked", after=[2], blocked_by=[2])],
            {"look_first": 2},
            ["2", "1"],
        ),
        ([task(1, "failed"), task(2, "blocked", **BLOCKED), task(3, "working")], {"state": "running"}, ["1"]),
        ([task(1, combined="dropped"), task(2, "blocked", **BLOCKED)], {"look_first": 1}, ["1"]),
        ([task(1, notes=["flaky"]), task(2, "failed", after=[1])], {}, ["2", "1"]),
        ([task(1, "check-failed", **RED), task(2, "check-failed", after=[1])], {}, ["2", "1"]),
        ([task(1), task(2, "check-failed", after=[1], **RED)], {}, ["2"]),
        ([task(1, "check-failed", combined="yes", **RED), task(2, after=[1])], {}, []),
        ([task(1, "check-failed", **RED), task(2, "working", after=[1])], {"state": "running"}, []),
        ([task(1), task(2, "failed", after=[1], combined="dropped")], {}, []),
        ([task(1, combined="dropped", notes=["flaky"]), task(2, denied=["a"], kept=["b"])], {}, []),
        ([task(1, combined="dropped"), task(2, combined="breaks-check")], {}, ["2"]),
        ([task(1, settled=True), task(2, notes=["tests-changed"]), task(3, caveat="Not done: a")], {}, ["3", "2", "1"]),
        ([task(1, "no-change"), task(2, "cancelled"), task(3, "cancelled")], {}, ["2 3", "1"]),
        ([task(n, "check-failed", cause=f"{n // 4} failed") for n in range(1, 5)], {}, ["1-3", "4"]),
    ],
)
def test_what_needs_a_decision_comes_before_the_table_and_the_cause_first(capsys, tasks, fields, to_decide):
    head, _ = printed(capsys, view(*tasks, **fields)).split("STATE")
    assert re.findall(r"(?m)^ +fleettrio review (.*)$", head) == to_decide


def test_open_decisions_are_listed_apart_and_a_held_branch_is_not_offered(capsys, snapshot):
    patch = "diff --git a/t.py b/t.py\n--- a/t.py\n+++ b/t.py\n@@ -1 +1 @@\n def test():\n-    assert f()\n+    pass\n"
    run = view(
        task(1, decision="held", to_decide=["tests"], notes=["needs-own-tests"], changed_lines=patch),
        task(2, decision="held", to_decide=["tests"], notes=["check-changed"]),
        task(3, decision="held", overwrites=[".env"]),
        task(4, decision="unfinished", to_decide=["unfinished"], caveat="Not done: the writer"),
        task(5, "failed", reason="unfinished", decision="unfinished", to_decide=["unfinished"], commit=None),
        task(6, decision="undone", to_decide=["undone"], undone_by=7),
        task(7, needs_person="publish it"),
        task(8, decision="accepted", notes=["needs-own-tests"]),
        task(9, decision="accepted", overwrites=["db"], saved_in="/shop/.git/copies"),
        task(10, decision="held", to_decide=["lines"], changed_lines=patch.replace("t.py", "mine.py")),
        task(11, decision="held", collisions=["App.py"]),
        task(12, decision="undone", to_decide=["undone"]),
        task(13, decision="unverified", to_decide=["unverified"], verification=Verification(missing="no-verdict")),
    )
    run.summary.combined = run.summary.combined.held()
    text = printed(capsys, run)
    assert "git merge" not in text
    snapshot("decisions", text)


@pytest.mark.parametrize(("state", "check"), [("running", "passed"), ("stalled", "passed"), ("finished", "failed")])
def test_only_a_finished_branch_that_passes_is_offered_for_a_merge(capsys, state, check):
    run = view(task(1), state=state)
    run.summary.combined.check = check
    assert "git merge" not in printed(capsys, run)


def test_the_advice_follows_from_the_users_branch(capsys, snapshot):
    positions = [
        ("below", {"is_checked_out": False}),
        ("moved", {"behind": 2, "conflicts": ["a.py"]}),
        ("moved", {"behind": 1, "conflicts": [], "is_checked_out": False}),
        ("moved", {"lost": ["1234567 Add the key"]}),
        ("gone", {}),
        ("unknown", {}),
        ("merged", {}),
        ("merged", {"rest": frozenset([2])}),
    ]
    texts = [printed(capsys, view(task(1)), standing, **fields) for standing, fields in positions]
    assert ["git merge" in text for text in texts] == [standing == "below" for standing, _ in positions]
    snapshot("advice", "\n".join(text.rpartition("\n\n")[2] for text in texts))


def test_a_task_shows_every_answer_and_all_output_only_of_a_failure(capsys):
    run = view(task(1, answer="third"), task(2, "check-failed", answer="third"))
    fields = {"follow_ups": ["second"], "output": "".join(f"line{n}\n" for n in range(9))}
    passed = printed_task(capsys, run, 1, answers=["first", "third"], **fields)
    assert re.findall(r"│ (first|second|third|line\d)", passed) == [
        "first",
        "second",
        "third",
        "line7",
        "line8",
    ]
    failed = printed_task(capsys, run, 2, answers=["", "third"], **fields)
    assert re.findall(r"│ (second|third|line0)", failed) == ["second", "third", "line0"]


def test_a_task_shows_its_relations_and_its_settlement(capsys, snapshot):
    run = view(
        task(1),
        task(2, after=[1], settled=True, origin="b" * 40),
        task(3, "failed", after=[2]),
        task(4, "blocked", after=[2, 3], blocked_by=[3]),
    )
    history = [AttemptView(agent="a", started_at=0, outcome="passed", is_settlement=flag) for flag in (False, True)]
    settled = printed_task(capsys, run, 2, history=history, settlement="I kept both.", merge_changes="-=======\n")
    snapshot("tasks", "\n".join((settled, printed_task(capsys, run, 3), printed_task(capsys, run, 4))))


@pytest.mark.parametrize(("origin", "start"), [("b" * 40, "b" * 40), (None, BASE), (";touch x", BASE)])
def test_the_diff_starts_at_the_origin_if_the_host_names_one(capsys, origin, start):
    assert f"git diff {start[:12]} run/plan/1\n" in printed_task(capsys, view(task(1, origin=origin)), 1)


def test_titles_files_and_settlements_stay_text(capsys):
    conflict = {"combined": "conflict", "conflicts": [HOSTILE], "conflicts_with": [1]}
    failed = task(3, "failed", title=HOSTILE, cause=HOSTILE, reason=HOSTILE)
    run = view(task(1, title=HOSTILE), task(2, after=[1], blocked_by=[1], **conflict), failed)
    diff = "+" + HOSTILE.replace("\n", "\r")
    text = printed(capsys, run) + printed_task(capsys, run, 2, diff, settlement=HOSTILE, merge_changes=HOSTILE)
    assert "+\\x1b[2J\\x9b\\u202e\\r" in text
    assert text.replace("\n", "").isprintable()
    assert re.findall(r"(?m)^to merge it: (.*)", text) == ["git merge run/plan/all"]
