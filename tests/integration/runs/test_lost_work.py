"""A task that counts as combined is in the branch, and one that is left out is not."""

from collections import Counter

import pytest

from fleettrio.errors import FAILED
from fleettrio.runs.audit.line_changes import Delta, lost_lines
from fleettrio.runs.audit.remains import remains
from fleettrio.runs.audit.resolution import discarded
from fleettrio.runs.audit.trees import blobs_of
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.host import edits
from fleettrio.runs.runner import main as runner
from tests.support.nights import DONE, UnconfinedNight
from tests.support.repositories import Repo
from tests.support.run_repository import sh

BOTH = "sed -i '/^[<=>]/d' log"
APPEND = ("echo one >> log; touch a", "echo two >> log; touch b")
ONE_SIDE = {
    "own lines": "git checkout -q --theirs log",
    "other lines": "git checkout -q --ours log",
    "no merge": "other=$(git rev-parse MERGE_HEAD); git merge --abort; git merge -q -s ours $other",
    "a file": f"{BOTH}; rm a; git checkout -q --ours log",
}


@pytest.fixture
def night(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.05)

    def start(*script, **options):
        steps = [each if isinstance(each, tuple) else (each, DONE) for each in script]
        return UnconfinedNight(tmp_path, monkeypatch, steps, **{"settle": True, "base": "echo zero > log"} | options)

    return start


def files_of(run):
    commit = run.finish().summary.combined.commit
    return set(sh(run.store.folder / "repo.git", f"git ls-tree --name-only {commit}").split())


@pytest.mark.parametrize("line", ONE_SIDE.values(), ids=ONE_SIDE)
def test_a_settlement_that_keeps_one_side_fails(night, line):
    run = night(*APPEND, line, ":", tasks=2)
    view = run.finish()
    assert ([task.combined for task in view.tasks], view.summary.exit_code) == (["yes", "conflict"], FAILED)
    assert run.prompts[3].startswith("Your merge has lost")


def test_a_join_that_keeps_one_side_is_unclean(night):
    run = night(*APPEND, ONE_SIDE["own lines"], ":", tasks=3, after={3: [1, 2]}, settle=False)
    assert (run.finish().tasks[2].state, run.task(3).reason) == ("failed", "unclean")


def test_the_agent_can_bring_back_what_it_is_told_of(night):
    run = night(*APPEND, ONE_SIDE["own lines"], "echo one >> log", tasks=2)
    assert (run.finish().summary.exit_code, run.prompts[3].count("\none\n")) == (0, 1)


@pytest.mark.parametrize("lost", ["help", "export"], ids=["of the other task", "of its own"])
def test_a_line_that_a_settlement_loses_is_named_once_and_then_held(night, lost):
    tasks = ("printf 'help\\nencoding\\n' >> log", "printf 'reader\\nexport\\n' >> log")
    run = night(*tasks, f"{BOTH}; sed -i /{lost}/d log", ":", tasks=2)
    view = run.finish()
    assert (view.summary.exit_code, view.summary.combined.branch) == (FAILED, "")
    assert (view.tasks[1].to_decide, f"\n-{lost}\n" in view.tasks[1].changed_lines) == (["lines"], True)
    assert f"\nlog: {lost}\n" in run.prompts[3]


def test_a_step_that_is_continued_without_the_operator_may_not_choose_a_side(night):
    first_night = ("echo one > log; touch broken", ":", "echo two >> log", ":", ":")
    follow_up = "echo mended > log; mv broken a"
    run = night(*first_night, follow_up, ONE_SIDE["own lines"], ":", tasks=2, after={2: [1]}, check="! test -e broken")
    run.finish()
    edits.follow_up(run.store, 1, "Mend it.", "")
    assert (run.finish().summary.exit_code, run.task(2).reason) == (FAILED, "unclean")


def test_a_settlement_cannot_cure_the_check_by_deleting_the_other_task(night):
    run = night("touch a", "touch b", "rm a", ":", tasks=2, check="! test -e a -a -e b")
    assert [task.combined for task in run.finish().tasks] == ["yes", "breaks-check"]


def test_the_operators_follow_up_may_choose_a_side(night):
    run = night(*APPEND, ONE_SIDE["own lines"], tasks=2, settle=False)
    run.finish()
    edits.follow_up(run.store, 2, "Keep only your line.", "")
    assert run.finish().summary.exit_code == 0


@pytest.mark.parametrize(
    "undo",
    ["git restore --source=HEAD^ --staged --worktree .; touch b", "git revert --no-edit HEAD; echo two >> log"],
)
def test_a_step_that_a_later_one_has_undone_needs_a_decision(night, undo):
    run = night(APPEND[0], "touch c", undo.replace("HEAD", "HEAD^"), "touch d", tasks=4, after={2: [1], 3: [2], 4: [3]})
    view = run.finish()
    assert (view.tasks[0].decision, view.tasks[0].undone_by) == ("undone", 3)
    assert (view.summary.exit_code, view.summary.combined.branch) == (FAILED, "run/tasks/all")
    edits.drop(run.store, 3)
    assert (run.finish().summary.exit_code, run.task().decision) == (0, None)


@pytest.mark.parametrize(
    ("was_shown", "line", "decision"),
    [(True, "echo new > a", None), (True, "touch c", "undone"), (False, "echo new > a", "undone")],
)
def test_a_follow_up_closes_only_an_open_decision_whose_files_it_changes(night, was_shown, line, decision):
    run = night("echo old > a", "rm a; touch b", line, tasks=2, after={2: [1]})
    if was_shown:
        run.finish()
    else:
        run.work()
    edits.follow_up(run.store, 1, "Go on.", "")
    assert run.finish().tasks[0].decision == decision


def test_a_follow_up_may_undo_its_own_step_but_no_other(night):
    run = night("touch a", "touch b", "rm a b; touch c", tasks=2, after={2: [1]})
    run.finish()
    edits.follow_up(run.store, 1, "Name it c.", "")
    assert [(task.decision, task.undone_by) for task in run.finish().tasks] == [(None, 0), ("undone", 3), (None, 0)]
    edits.accept(run.store, [2])
    assert run.finish().summary.exit_code == 0


def test_a_settlement_with_an_earlier_version_of_a_task_does_not_bring_that_back(night):
    first = ("echo two >> log; touch rejected", "echo three >> log", BOTH)
    run = night(*first, "rm rejected", tasks=2)
    assert "rejected" in files_of(run)
    edits.follow_up(run.store, 1, "Remove that file.", "")
    assert "rejected" not in files_of(run)
    assert [(task.combined, task.settled) for task in run.finish().tasks] == [("yes", False), ("yes", True)]


class Versions:
    """Commits of a repository, each given as its files."""

    def __init__(self, folder):
        self.repo = Repo.new(folder / "shop", README="shop")
        self.git = Objects(self.repo.folder / ".git").git
        self.sh("git config user.name A; git config user.email a@b.test")

    def sh(self, line):
        return sh(self.repo.folder, line).strip()

    def commit(self, files, parent="HEAD"):
        self.sh(f"git checkout -q --detach {parent}; git rm -qr --ignore-unmatch .")
        for name, text in ({"f": files} if isinstance(files, str) else files).items():
            (self.repo.folder / name).write_text(text.replace("|", "\n") + "\n")
        return self.sh("git add -A; git commit -q --allow-empty -m files; git rev-parse HEAD")


BODY = "def total(items):|    return sum(item.price for item in items)"


@pytest.mark.parametrize(
    ("before", "after", "later", "expected"),
    [
        ("a", "a|b = f('x', 1)", 'a|b = f(|    "x",|    1,|)', True),
        ("a", "a|names = [b]", "a|names = [b, c]", True),
        ("version = 1", "version = 2", "version = 3", True),
        ("a", "a|init(walk.commits, it)", "a|init(walk.objects, it)", True),
        ("a|b", "a", "a|c", True),
        ({}, {"f": BODY}, {"g": f"import os|{BODY}"}, True),
        ({}, {"f": "\0one"}, {"g": "\0one"}, True),
        ("a < b", "a <= b", "a < b|c", False),
        ("a|b", "a", "a|b|c", False),
        ("a", "a|step 1", "a|step 2", False),
        ("return x", f"import os|{BODY}|return x|return x", "import os|def other():|return x|return x", False),
        ({"f": "a"}, {"f": "b"}, {}, False),
        ({"f": "\0one"}, {"f": "\0two"}, {"f": "\0one"}, False),
    ],
)
def test_a_change_remains_if_it_is_reformatted_extended_or_moved(tmp_path, before, after, later, expected):
    versions = Versions(tmp_path)
    with blobs_of(versions.git) as blobs:
        assert remains(blobs, *map(versions.commit, (before, after, later))) == expected


@pytest.mark.parametrize(
    ("base", "ours", "theirs", "result", "is_lost"),
    [
        ("x = [a]", "x = [a, b]", "x = [a, c]", "x = [a, b, c]", False),
        ("x = [a]", "x = [a, b]", "x = [a, c]", "x = [a, b]", True),
        ("x = [a]", "x = [a, b]", "x = [a, b, c]", "x = [a, b, c]", False),
        ("a = 1|b = 1", "a = 2|b = 1", "a = 1|b = 2", "a = 2|b = 2", False),
        ("a = 1|b = 1", "a = 2|b = 1", "a = 1|b = 2", "a = 2|b = 1|c = 3", True),
        ("count = 10", "count = 11", "count = 12", "count = 13", False),
        ("a", "a|b", "a|c", "a|d", True),
        ("a", "a|fix parser", "a|add cache", "a|add cache|fix typo", True),
        ("old|a = 1", "a = 1", "old|a = 2", "a = 2", False),
        ("old|a = 1", "a = 1", "old|a = 2", "old|a = 2", True),
        ("old()", "new()", "old()|old(cache)", "new()|new(cache)", False),
        ("a", "a|step 1 2", "a|step 2 1", "a|step 1 2", True),
        ("a", f"a|{BODY}", "a|b", {"f": "a|b", "g": BODY}, False),
        ({"f": "a"}, {}, {"f": "a|fix"}, {}, True),
        ({"f": "a"}, {}, {"f": "a|fix"}, {"g": "fix"}, False),
        ("\0a", "\0b", "\0c", "\0b", True),
        ("\0a", "\0b", "\0c", "\0d", False),
        (*({"uv.lock": text} for text in "abcb"), False),
    ],
)
def test_a_conflict_may_be_blended_but_not_decided_for_one_side(tmp_path, base, ours, theirs, result, is_lost):
    versions = Versions(tmp_path)
    start = versions.commit(base)
    other = versions.commit(theirs, start)
    versions.commit(ours, start)
    conflicts = versions.sh(f"! git merge -q {other} > /dev/null; git diff --name-only --diff-filter=U").split()
    merge = versions.sh("git add -A; git commit -qm merge; git rev-parse HEAD")
    with blobs_of(versions.git) as blobs:
        assert (bool(conflicts), any(discarded(blobs, merge, conflicts, versions.commit(result)))) == (True, is_lost)


def delta(before, after):
    old, new = (Counter(("f", line) for line in text.split("|")) for text in (before, after))
    found = Delta()
    found.added, found.removed = new - old, old - new
    return found


@pytest.mark.parametrize(
    ("base", "theirs", "own", "result", "is_lost"),
    [
        ("CSV", "CSV and JSON", "CSV and TSV", "CSV, JSON and TSV", False),
        ("run()", "run()|if b:", "run()|if a:", "run()|if a:|elif b:", False),
        ("1. a", "1. a|2. Fix it", "1. a|2. Add more", "1. a|2. Add more|3. Fix it", False),
        ("count = 10", "count = 11", "count = 12", "count = 13", False),
        ("count = 10", "count = 11", "count = 12", "count = 12", True),
        ("a", "a|check()", "a|b", "a|# check()|b", True),
        ("f(a)|f(b)", "f(a, x)|f(b, x)", "f(a, y)|f(b, y)", "f(a, x, y)|f(b, y)", True),
        ("f(a)|f(b)", "f(a)|f(b, x)", "f(a, x)|f(b)", "f(a, x)|f(b)", True),
    ],
)
def test_a_line_may_be_blended_but_not_lose_a_word_or_become_a_comment(base, theirs, own, result, is_lost):
    assert bool(lost_lines(delta(base, theirs), delta(base, own), delta(theirs, result))) == is_lost
