"""`review --update` replays the tasks on the caller's branch, and no settlement can undo that branch unnoticed."""

import subprocess

import msgspec
import pytest

from fleettrio.errors import FAILED
from fleettrio.runs.host import edits, views
from fleettrio.runs.host.branch_updates import update_branch
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from fleettrio.schema.runs import UpdateRun
from tests.support.nights import DONE, UnconfinedNight
from tests.support.repositories import Repo
from tests.support.run_repository import sh
from tests.support.shop_nights import ShopNight

KEEP_BOTH = "sed -i '/^[<=>]/d' log"
FAILS = (":", Progress(failure="error"))
BASE = "echo first > log; mkdir tests; printf 'test ! -e other -o ! -e clash\\ntrue\\n' > tests/test_log.sh"
CHECK = "for test in tests/*; do sh -e $test || exit; done"


def send_head(run, repo, **fates):
    pack = repo.folder.with_name("pack")
    command = ["git", "pack-objects", "-q", "--revs", "--stdout"]
    pack.write_bytes(subprocess.check_output(command, input=b"HEAD\n", cwd=repo.folder))
    update_branch(run.store, UpdateRun("", "", "", repo.head, "main", **fates), pack)


class Morning:
    """A finished run, by default with a task for each shell line."""

    def __init__(self, folder, monkeypatch, lines, options):
        self.script = [(line, DONE) for line in lines]
        options = {"tasks": len(lines), "settle": True, "base": BASE} | options
        self.night = UnconfinedNight(folder, monkeypatch, self.script, **options)
        self.repo = Repo(folder / "shop")
        self.store = self.night.store
        self.view = self.night.finish()

    def commit(self, line):
        sh(self.repo.folder, line)
        self.repo.commit(0, "lead")

    def update(self, line, *script, **fates):
        """Commit what a shell line does, if one is given, and update the run."""
        if line:
            self.commit(line)
        send_head(self.night, self.repo, **fates)
        return self.finish(*script)

    def finish(self, *script):
        """Return the exit code and the lines of the combined `log`, which must be on top of the caller's commit."""
        self.script += (each if isinstance(each, tuple) else (each, DONE) for each in script)
        self.view = self.night.finish()
        assert not self.script

        run = Repo(self.store.folder / "repo.git")
        history = run.git("rev-list", self.view.summary.combined.commit).split()
        assert history[history.index(self.repo.head) :] == self.repo.git("rev-list", "HEAD").split()
        return self.view.summary.exit_code, " ".join(sorted(self.show("log").split()))

    def show(self, path):
        return sh(self.store.folder / "repo.git", f"git show {self.view.summary.combined.commit}:{path}")

    def open_matters(self):
        return {task.n: task.to_decide for task in self.view.tasks if task.to_decide}


@pytest.fixture(autouse=True)
def short_polls(monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.05)


@pytest.fixture
def finished(tmp_path, monkeypatch):
    return lambda *lines, **options: Morning(tmp_path, monkeypatch, lines, options)


@pytest.fixture
def morning(finished):
    return finished("echo task >> log", "echo 1 > other", check=CHECK)


def test_a_clean_update_needs_no_agent_and_the_callers_own_tests_no_decision(morning):
    assert morning.update("sed -i /true/d tests/*") == morning.update("") == (0, "first task")
    summary = morning.view.summary
    assert (len(morning.view.tasks), summary.counts, summary.combined.check) == (2, {"passed": 2}, "passed")
    assert morning.night.update().dropped == []
    assert morning.update("git reset -q --hard HEAD~; touch amended") == (0, "first task")
    assert "true" in morning.show("tests/test_log.sh")


def test_a_conflict_is_settled_and_later_changes_keep_the_update(morning):
    assert morning.update("echo own >> log; sed -i /true/d tests/*", KEEP_BOTH) == (0, "first own task")
    assert [(task.settled, task.resolved) for task in morning.view.tasks] == [(True, ["log"]), (False, [])]
    edits.follow_up(morning.store, 1, "More.", "")
    assert morning.finish("grep -q own log && echo more >> log") == (0, "first more own task")
    assert morning.update("echo second >> log", KEEP_BOTH) == (0, "first more own second task")
    assert morning.update("git reset -q --hard HEAD~2; echo new >> log", KEEP_BOTH) == (0, "first more new task")
    edits.drop(morning.store, 1)
    assert morning.finish() == (0, "first new")


def test_a_task_that_cannot_be_settled_is_left_out_until_another_update(morning):
    assert morning.update("echo own >> log", FAILS) == (FAILED, "first own")
    assert [(task.combined, task.conflicts) for task in morning.view.tasks] == [("conflict", ["log"]), ("yes", [])]
    assert morning.update("", "git checkout -q --ours log", ":") == (FAILED, "first own")
    assert morning.update("", KEEP_BOTH) == (0, "first own task")


def test_the_conflicts_of_all_steps_take_one_conversation(finished):
    morning = finished(*(f"echo step{n} >> log" for n in range(5)), after={n: [n - 1] for n in range(2, 6)})
    conversations = len(morning.night.permits)
    own_line_last = f"{KEEP_BOTH}; sed -i /own/d log; echo own >> log"
    assert morning.update("echo own >> log", *[own_line_last] * 5) == (0, "first own step0 step1 step2 step3 step4")
    assert len(morning.night.permits) == conversations + 1


def test_six_steps_a_repair_and_an_update_are_seven_commits_on_the_callers(tmp_path, monkeypatch):
    run = ShopNight(tmp_path, monkeypatch, {2: "stub"}, tasks=6, chain=True)
    run.finish()
    repo = Repo(tmp_path / "shop")
    head = repo.commit(0, "lead", own="1")
    send_head(run, repo)
    view = run.finish()
    assert (view.summary.exit_code, run.roles()[6:]) == (0, ["verifier", "repairer"])

    log = sh(
        run.store.folder / "repo.git", f"git log --reverse --format='%P:%s' {head}..{view.summary.combined.commit}"
    )
    parents, titles = zip(*(line.split(":") for line in log.splitlines()), strict=True)
    assert titles == (*(f"Task {n}" for n in range(6)), 'Close the gaps in "Task 1"')
    assert (parents[0], {len(each.split()) for each in parents}) == (head, {1})


def test_a_settlement_that_weakens_a_test_is_held_until_it_is_corrected(morning):
    assert morning.update("echo 1 > clash", "echo true > tests/test_log.sh") == (FAILED, "first task")
    assert (morning.open_matters(), morning.view.summary.combined.branch) == ({2: ["tests"]}, "")
    assert morning.update("echo own >> log", KEEP_BOTH) == (FAILED, "first own task")
    assert morning.open_matters() == {2: ["tests"]}
    edits.follow_up(morning.store, 2, "Keep the test.", "")
    restore = f"git checkout -q {morning.repo.head} -- tests; git mv other peace"
    assert morning.finish(restore) == (0, "first own task")


def test_lock_files_are_regenerated_again_if_the_task_that_had_them_is_left_out(finished):
    tasks = (f"echo {name} | tee {name}.dep >> uv.lock" for name in "abc")
    regenerate = "cat *.dep > uv.lock"
    morning = finished(*tasks, regenerate, tasks=3, base=f"{BASE}; touch uv.lock")
    assert morning.update("echo own > c.dep", FAILS, regenerate) == (FAILED, "first")
    assert [task.combined for task in morning.view.tasks] == ["yes", "yes", "conflict"]
    assert morning.show("uv.lock").split() == ["a", "b", "own"]


class TestRename:
    """The caller renames a function that a task's program and its test call."""

    BASE = f"{BASE}; echo 'total() {{ echo 1; }}' > lib.sh; echo '. ./lib.sh' > tests/test_lib.sh"
    TASK = "echo '. ./lib.sh; total' > report.sh; echo '. ./lib.sh; total; sh report.sh | grep 1' > tests/test_a.sh"
    RENAME = "sed -i s/total/add_up/"

    def test_a_settlement_that_follows_it_needs_no_decision(self, finished):
        morning = finished(self.TASK, base=self.BASE, check=CHECK)
        assert morning.update(f"{self.RENAME} lib.sh", f"{self.RENAME} report.sh tests/*") == (0, "first")

    def test_a_settlement_that_removes_the_tasks_own_test_is_held(self, finished):
        morning = finished(self.TASK, base=self.BASE, check=CHECK)
        assert morning.update(f"{self.RENAME} lib.sh", "rm tests/test_a.sh", ":") == (FAILED, "first")
        assert (morning.open_matters(), morning.view.summary.combined.branch) == ({1: ["lines"]}, "")


def test_a_task_that_the_caller_has_reverted_is_undone(morning):
    commit = morning.view.tasks[0].commit
    morning.repo.git("pull", "-q", str(morning.store.folder / "repo.git"), commit)
    assert morning.update("git revert -n HEAD", reverted=[commit]) == (FAILED, "first")
    assert [(task.decision, task.undone_by) for task in morning.view.tasks] == [("undone", 0), (None, 0)]


class TestOwnWork:
    TWO_LINES = "printf 'help\\nencoding\\n' >> log"
    LOSES_ONE = f"{KEEP_BOTH}; sed -i /help/d log"

    def test_the_agent_is_told_of_a_lost_line_and_can_bring_it_back(self, finished):
        morning = finished("echo task >> log")
        assert morning.update(self.TWO_LINES, self.LOSES_ONE, "echo help >> log") == (0, "encoding first help task")
        assert "log: help\n" in morning.night.prompts[-1]

    def test_a_line_that_stays_lost_is_held_until_a_follow_up_restores_it(self, finished):
        morning = finished("echo task >> log")
        assert morning.update(self.TWO_LINES, self.LOSES_ONE, ":") == (FAILED, "encoding first task")
        assert (morning.open_matters(), morning.view.summary.combined.branch) == ({1: ["lines"]}, "")
        assert morning.view.tasks[0].changed_lines.endswith("\n-help\n")
        edits.follow_up(morning.store, 1, "Keep my lines.", "")
        assert morning.finish("echo help >> log") == (0, "encoding first help task")
        assert "\n-help\n" in morning.night.prompts[-1]

    def test_a_settlement_that_undoes_one_of_two_commits_is_held(self, morning):
        morning.commit("echo feature > clash")
        assert morning.update("echo notes > notes", "rm clash", ":") == (FAILED, "first task")
        assert (morning.open_matters(), "-feature" in morning.view.tasks[1].changed_lines) == ({2: ["lines"]}, True)
        edits.accept(morning.store, [2])
        assert morning.finish() == (0, "first task")

    def test_a_settlement_that_brings_back_a_line_of_an_amended_base_is_held(self, finished):
        morning = finished("echo task >> log", base="printf 'first\\npassword\\n' > log")
        amend = "git reset -q --hard HEAD~; echo first > log"
        assert morning.update(amend, KEEP_BOTH, ":") == (FAILED, "first password task")
        assert morning.view.tasks[0].changed_lines.endswith("\n+password\n")

    def test_a_follow_up_that_takes_its_own_side_is_held(self, morning):
        morning.update("echo own >> log", FAILS)
        edits.follow_up(morning.store, 1, "Try again.", "")
        assert morning.finish("git checkout -q --theirs log") == (FAILED, "first task")
        assert morning.open_matters() == {1: ["lines"]}

    def test_a_subject_and_a_line_need_not_be_utf_8(self, finished):
        morning = finished("echo task >> log")
        identity = "-c user.name=A -c user.email=a@b.test -c i18n.commitEncoding=unknown"
        commit = f"printf 'own\\ncaf\\351\\n' >> log; git {identity} commit -qam $(printf 'd\\351j\\340')"
        assert morning.update(commit, f"{KEEP_BOTH}; sed -i /caf/d log", ":") == (FAILED, "first own task")
        assert "- d\\udce9j\\udce0" in morning.night.prompts[1]
        assert b"-caf\\udce9" in msgspec.msgpack.encode(views.detail(morning.store, 1))
