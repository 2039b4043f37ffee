"""A run that a release finished is whole in its home and in its backup, and can still be changed.

It has a held task, a repair, a settlement and two updates, of which the second has needed an agent.
"""

import json
import re
import shutil
import sys
import types

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from tests.compat.releases import since
from tests.support.e2e.machines import machine
from tests.support.e2e.teams import new_project
from tests.support.repositories import Repo
from tests.support.runs import PROFILE, changed, review, run

CHECK = 'for test in tests/*; do sh "$test" || { echo "FAILED $test"; exit 1; }; done'
VERIFIER_SCRIPT = f"""
cat > /dev/null
echo 'test -e fixed' > tests/test_fixed.sh
printf '%s\\n' 'Task 1: gap: test_fixed: the file is missing' 'Task 2: done' 'Task 3: done' \\
    'Task 4: done' 'Task 5: done' |
    {sys.executable} -P -m fleettrio reply "$FLEETTRIO_MSG_ID" -
"""
VERIFIER = f"""
[[profile]]
name = "verifier"
command = ["sh", "-c", {json.dumps(VERIFIER_SCRIPT)}]
runtime = "process"
roots = ["/"]
"""
REPAIRED = "DO: if test -e tests/test_fixed.sh; then touch fixed; else touch a; fi"
HELD = "DO: echo v2 > src/app.py; echo 'grep -qx v2 src/app.py' > tests/app.sh"
PLAIN = "DO: echo x > shared"
SETTLED = "DO: echo y > shared MERGE: grep -x '[xy]' shared | sort -o shared"
KEEP_BOTH = "MERGE: grep -x '[a-z]*' notes | sort -o notes"
RIVAL = f"DO: echo task >> notes {KEEP_BOTH}"
WORK = ["a", "fixed", "notes", "shared", "src/app.py", "tests/app.sh", "tests/test_fixed.sh"]

pytestmark = since("0.7")


def facts(report):
    """Select what a review says about the work, as opposed to how this release arranges it."""
    keys = ("n", "title", "state", "decision", "verified", "commit", "combined", "settled")
    return [{key: task[key] for key in keys} for task in report["tasks"]]


@pytest.fixture(scope="module")
def night(released, tmp_path_factory):
    """The stopped host, its backup and the project, as the release left them, and the release's last review."""
    folder = tmp_path_factory.mktemp("night")
    repo = new_project(folder)
    repo.commit(0, "lead", tests__app_sh="grep -qx v1 src/app.py\n", notes="first\n")
    with Fleet(None, "desk", more=PROFILE + VERIFIER, env={"PYTHONPATH": str(released)}) as fleet:
        host = fleet["desk"]
        done = run(
            host, repo, [REPAIRED, HELD, PLAIN, SETTLED, RIVAL], "--check", CHECK, "--verify", "verifier", "--wait"
        )
        assert done.code == FAILED, done
        repo.commit(1, "lead", mine="written during the night\n")
        host.cli("review", "--update", cwd=repo.folder, limit_s=300)
        repo.write(2, notes="first\nmine\n")
        repo.git("commit", "-qam", f"DO: : {KEEP_BOTH}")  # the settling agent sees the subject
        host.cli("review", "--update", cwd=repo.folder, limit_s=300)

        code, report = review(host, repo)
        assert (code, report["behind"]) == (FAILED, 0), report
        verdicts = [(task["state"], task["decision"], task["verified"]) for task in report["tasks"][:3]]
        assert verdicts == [("passed", None, "repaired"), ("passed", "held", "done"), ("passed", None, "done")]
        assert [(task["n"], task["is_update"]) for task in report["tasks"] if task["settled"]] == [
            (4, False),
            (7, True),
        ]
        host.ok("backup", str(folder / "backup.db"))
        host.stop()
        shutil.copytree(host.paths.state_dir, folder / "state", symlinks=True)
        yield types.SimpleNamespace(
            host=host, state=folder / "state", project=repo.folder, backup=folder / "backup.db", report=report
        )


@pytest.fixture
def repo(night, tmp_path):
    return Repo(shutil.copytree(night.project, tmp_path / "shop"))


@pytest.fixture
def host(night, current):
    """The host after an upgrade, with the state that the release left."""
    host = night.host
    shutil.rmtree(host.paths.state_dir)
    shutil.copytree(night.state, host.paths.state_dir, symlinks=True)
    host.env["PYTHONPATH"] = str(current)
    host.up()
    yield host
    host.stop()


def assert_whole(host, repo, stored):
    """The held task still needs its decision, and the merge then brings all the work on top of the user's commit."""
    own = repo.head
    code, report = review(host, repo)
    assert (code, report["behind"], facts(report)) == (FAILED, 0, facts(stored))
    assert [answer.strip() for answer in review(host, repo, "3")[1]["answers"]] == ["Done. All tests pass."]

    host.cli("review", "2", "--accept", cwd=repo.folder)
    code, report = review(host, repo, "--wait")
    assert (code, report["combined"]["check"]) == (0, "passed")
    repo.git("merge", "--ff-only", report["combined"]["branch"])
    assert changed(repo, own, "HEAD") == WORK
    assert "you have merged it" in host.ok("review", cwd=repo.folder).text


def merge_series(host, repo):
    """Merge a finished run whose work must be plain commits on the user's branch. Return the task of each."""
    code, report = review(host, repo, "--wait")
    assert (code, report["combined"]["check"]) == (0, "passed"), report
    span = f"{repo.head}..run/tasks/all"
    assert not repo.git("rev-list", "--merges", span)
    repo.git("merge", "--ff-only", "run/tasks/all")
    assert repo.git("show", "HEAD:notes").split() == ["first", "mine", "task"]
    messages = repo.git("log", "--format=%B", span)
    return sorted(re.findall(r"(?m)^Fleettrio-(\w+): tasks/(\d)$", messages))


def tasks_and_repair(numbers):
    return [("Repair", "1"), *(("Task", n) for n in numbers)]


def test_the_run_is_whole_after_an_upgrade(night, host, repo):
    assert_whole(host, repo, night.report)


def test_the_run_is_whole_after_a_restore(night, repo):
    with machine("desk") as new:
        new.ok("restore", str(night.backup))
        new.ok("up")
        assert_whole(new, repo, night.report)


def test_a_drop_keeps_the_hold_and_leaves_no_trace_in_a_settled_task(host, repo):
    code, report = review(host, repo, "3", "--drop", "--wait")
    assert (code, [task["n"] for task in report["tasks"] if task["decision"]]) == (FAILED, [2])
    assert (report["tasks"][0]["verified"], report["combined"]["proposed"]) == ("repaired", "run/tasks/proposed")

    host.cli("review", "2", "--accept", cwd=repo.folder)
    assert merge_series(host, repo) == tasks_and_repair("1245")
    assert repo.git("show", "HEAD:shared") == "y"


def test_a_follow_up_keeps_the_acceptance_and_is_verified(host, repo):
    own = repo.head
    host.cli("review", "2", "--accept", cwd=repo.folder)
    _, report = review(host, repo, "1", "--again", "DO: touch more", "--wait")
    verdicts = {task["n"]: (task["decision"], task["verified"]) for task in report["tasks"]}
    assert (verdicts[1], verdicts[2]) == ((None, "doubt"), ("accepted", "done"))  # its test now shows no gap
    assert merge_series(host, repo) == tasks_and_repair("123458")
    assert changed(repo, own, "HEAD") == sorted([*WORK, "more"])


def test_another_update_replays_all_work_on_the_users_branch(host, repo):
    own = repo.commit(3, "lead", later="written in the morning\n")
    assert review(host, repo, "--accept", "--update")[0] == 0
    assert merge_series(host, repo) == tasks_and_repair("12345")
    assert (changed(repo, own, "HEAD"), repo.git("show", "HEAD:shared")) == (WORK, "x\ny")
