"""A task that counts as combined is in the branch, and one that is left out is not."""

import pytest

from fleettrio.errors import FAILED
from fleettrio.runs.audit.remains import remains
from fleettrio.runs.audit.resolution import discarded
from fleettrio.runs.audit.trees import blobs_of
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.host import edits
from fleettrio.runs.runner.agents import Progress
from tests.support.nights import DONE, UnconfinedNight
from tests.support.repositories import Repo
from tests.support.run_repository import sh

BOTH = "sed -i '/^[<=>]/d' log"
APPEND = ("echo one >> log; touch a", "echo two >> log; touch b")
ONE_SIDE = {
    "own lines": "git checkout -q --ours log",
    "other lines": "git checkout -q --theirs log",
    "no merge": "other=$(git rev-parse MERGE_HEAD); git merge --abort; git merge -q -s ours $other",
    "a file": f"{BOTH}; rm a; git checkout -q --theirs log",
}


@pytest.fixture
def night(tmp_path, monkeypatch):
    def start(*script, **options):
        steps = [each if isinstance(each, tuple) else (each, DONE) for each in script]
        return UnconfinedNight(tmp_path, monkeypatch, steps, **{"settle": True, "base": "echo zero > log"} | options)

    return start


def files_of(run):
    commit = run.finish().summary.combined.commit
    return set(sh(run.store.folder / "repo.git", f"git ls-tree --name-only {commit}").split())


@pytest.mark.parametrize("line", ONE_SIDE.values(), ids=ONE_SIDE)
class TestOneSide:
    def test_a_settlement_fails(self, night, line):
        run = night(*APPEND, line, ":", tasks=2)
        view = run.finish()
        assert ([task.combined for task in view.tasks], view.summary.exit_code) == (["yes", "conflict"], FAILED)
        assert run.prompts[3].startswith("Your merge has lost")

    def test_a_join_is_unclean(self, night, line):
        run = night(*APPEND, line, ":", tasks=3, after={3: [1, 2]}, settle=False)
        assert (run.finish().tasks[2].state, run.task(3).reason) == ("failed", "unclean")


def test_the_agent_can_bring_back_what_it_is_told_of(night):
    run = night(*APPEND, ONE_SIDE["own lines"], "echo one >> log", tasks=2)
    assert (run.finish().summary.exit_code, run.prompts[3].count("\none\n")) == (0, 1)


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


@pytest.mark.parametrize(("was_shown", "decision"), [(True, None), (False, "undone")])
def test_a_follow_up_closes_only_a_decision_that_was_open(night, was_shown, decision):
    run = night("touch a", "rm a; touch b", "touch c", tasks=2, after={2: [1]})
    if was_shown:
        run.finish()
    else:
        run.work()
    edits.follow_up(run.store, 1, "Add c.", "")
    assert run.finish().tasks[0].decision == decision


def test_a_follow_up_may_undo_its_own_step_but_no_other(night):
    run = night("touch a", "touch b", "rm a b; touch c", tasks=2, after={2: [1]})
    run.finish()
    edits.follow_up(run.store, 1, "Name it c.", "")
    assert [(task.decision, task.undone_by) for task in run.finish().tasks] == [(None, 0), ("undone", 3), (None, 0)]
    edits.accept(run.store, [2])
    assert run.finish().summary.exit_code == 0


def test_an_earlier_commit_of_a_left_out_task_is_not_in_the_branch(night):
    fails = (":", Progress(failure="error"))
    first = ("echo 1 > own", "echo two >> log; touch rejected", "echo three >> log", BOTH)
    run = night(*first, "rm rejected; echo 2 > own", fails, tasks=3)
    assert "rejected" in files_of(run)
    edits.follow_up(run.store, 2, "Remove that file.", "")
    assert "rejected" not in files_of(run)
    assert [(task.combined, task.settled) for task in run.finish().tasks] == [
        ("yes", False),
        ("conflict", False),
        ("yes", False),
    ]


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
