"""`review --update` merges the caller's branch last, and an agent settles it like a task."""

import subprocess

import pytest

from fleettrio.errors import FAILED
from fleettrio.runs.host import edits
from fleettrio.runs.host.branch_updates import update_branch
from fleettrio.runs.runner.agents import Progress
from fleettrio.schema.runs import UpdateRun
from tests.support.nights import DONE, UnconfinedNight
from tests.support.repositories import Repo
from tests.support.run_repository import sh

KEEP_BOTH = "grep -x '[a-z]*' log | sort -u > new; mv new log"
FAILS = (":", Progress(failure="error"))


class Morning:
    """A finished run whose tasks have added the line `task` to `log`, and the file `other`."""

    def __init__(self, folder, monkeypatch):
        self.script = [("echo task >> log", DONE), ("echo 1 > other", DONE)]
        base = "echo first > log; mkdir tests; printf 'test ! -e other -o ! -e clash\\ntrue\\n' > tests/test_log.sh"
        self.night = UnconfinedNight(
            folder, monkeypatch, self.script, tasks=2, settle=True, base=base, check="sh -e tests/*"
        )
        self.repo = Repo(folder / "shop")
        self.store = self.night.store
        self.view = self.night.finish()

    def update(self, line, *script):
        """Commit what a shell line does, if one is given, and update the run."""
        if line:
            sh(self.repo.folder, line)
            self.repo.commit(0, "lead")
        pack = self.repo.folder.with_name("pack")
        command = ["git", "pack-objects", "-q", "--revs", "--stdout"]
        pack.write_bytes(subprocess.check_output(command, input=b"HEAD\n", cwd=self.repo.folder))
        update_branch(self.store, UpdateRun("", "", "", self.repo.head, "main"), pack)
        return self.finish(*script)

    def finish(self, *script):
        """Return the exit code, the lines of the combined `log`, and whether the merge is a fast-forward."""
        self.script += (each if isinstance(each, tuple) else (each, DONE) for each in script)
        self.view = self.night.finish()
        assert not self.script
        tip = self.view.summary.combined.commit
        run = Repo(self.store.folder / "repo.git")
        has_head = self.repo.head in run.git("rev-list", tip)
        return self.view.summary.exit_code, " ".join(sorted(run.git("show", f"{tip}:log").split())), has_head


@pytest.fixture
def morning(tmp_path, monkeypatch):
    return Morning(tmp_path, monkeypatch)


def test_a_clean_update_needs_no_agent_and_the_callers_own_tests_no_decision(morning):
    assert morning.update("sed -i /true/d tests/*") == morning.update("") == (0, "first task", True)
    summary = morning.view.summary
    assert (len(morning.view.tasks), summary.counts, summary.combined.check) == (2, {"passed": 2}, "passed")
    assert morning.night.update().dropped == []
    assert morning.update("git reset -q --hard HEAD~; touch amended") == (0, "first task", True)
    tip = morning.view.summary.combined.commit
    assert "true" in sh(morning.store.folder / "repo.git", f"git show {tip}:tests/test_log.sh")


def test_a_conflict_is_settled_and_later_changes_keep_the_update(morning):
    assert morning.update("echo own >> log; sed -i /true/d tests/*", KEEP_BOTH) == (0, "first own task", True)
    update = morning.view.tasks[-1]
    assert (update.is_update, update.settled, update.decision, update.resolved) == (True, True, None, ["log"])
    edits.follow_up(morning.store, 1, "More.", "")
    assert morning.finish("! grep own log && sed -i 1amore log", KEEP_BOTH) == (0, "first more own task", True)
    assert morning.update("echo second >> log", KEEP_BOTH) == (0, "first more own second task", True)
    edits.drop(morning.store, 1)
    assert morning.finish() == (0, "first own second", True)


@pytest.mark.parametrize("script", [[FAILS], ["git checkout -q --theirs log", ":"]], ids=["fails", "loses a side"])
def test_a_failed_update_leaves_the_branch_as_it_was_and_can_be_repeated(morning, script):
    morning.update("touch own")
    before = morning.view.summary.combined
    assert morning.update("echo own >> log", *script) == (FAILED, "first task", False)
    assert (morning.view.summary.combined, morning.view.tasks[-1].conflicts) == (before, ["log"])
    assert morning.update("", KEEP_BOTH) == (0, "first own task", True)
    assert len(morning.view.tasks) == 3


def test_a_settlement_that_weakens_a_test_is_held_until_it_is_corrected(morning):
    assert morning.update("echo 1 > clash", "echo true > tests/test_log.sh") == (FAILED, "first task", True)
    assert (morning.view.tasks[-1].decision, morning.view.summary.combined.branch) == ("held", "")
    edits.follow_up(morning.store, 3, "Keep the test.", "")
    assert morning.finish("git checkout -q main -- tests; git mv clash peace") == (0, "first task", True)
    edits.drop(morning.store, 2)
    assert morning.finish("touch again") == (0, "first task", True)


def test_another_settlement_does_not_release_a_held_update(morning):
    morning.update("echo 1 > clash; echo own >> log", f"{KEEP_BOTH}; echo true > tests/test_log.sh")
    edits.follow_up(morning.store, 1, "More.", "")
    assert morning.finish("sed -i 1amore log", KEEP_BOTH) == (FAILED, "first more own task", True)
    assert morning.view.tasks[-1].decision == "held"


def test_the_follow_up_of_an_update_outlasts_another_settlement_and_an_amended_commit(morning):
    morning.update("echo own >> log", KEEP_BOTH)
    edits.follow_up(morning.store, 3, "Add extra.", "")
    morning.finish("echo extra >> log")
    edits.follow_up(morning.store, 1, "More.", "")
    assert morning.finish("sed -i 1amore log", KEEP_BOTH) == (0, "extra first more own task", True)
    amend = "git reset -q --hard HEAD~; echo amended >> log"
    assert morning.update(amend, f"echo extra >> log; {KEEP_BOTH}") == (0, "amended extra first more task", True)
    assert "Now do this:\nAdd extra." in morning.night.prompts[-1]


def test_a_task_that_the_caller_has_reverted_is_undone(morning):
    commit = morning.view.tasks[0].commit
    morning.repo.git("pull", "-q", str(morning.store.folder / "repo.git"), commit)
    assert morning.update("git revert -n HEAD") == (FAILED, "first", True)
    assert [task.decision for task in morning.view.tasks] == ["undone", None, None]
