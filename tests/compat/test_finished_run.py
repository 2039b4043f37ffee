"""A run that a release finished, with a held task, a repair and an update, is whole in its home and in its backup."""

import json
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
printf '%s\\n' 'Task 1: gap: test_fixed: the file is missing' 'Task 2: done' 'Task 3: done' |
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
PLAIN = "DO: touch c"

pytestmark = since("0.7")


def facts(report):
    """Select what a review says about the work, as opposed to how this release arranges it."""
    keys = ("n", "title", "state", "decision", "verified", "commit")
    return [{key: task[key] for key in keys} for task in report["tasks"]]


@pytest.fixture(scope="module")
def night(released, tmp_path_factory):
    """The stopped host, its backup and the project, as the release left them, and the release's last review."""
    folder = tmp_path_factory.mktemp("night")
    repo = new_project(folder)
    repo.commit(0, "lead", tests__app_sh="grep -qx v1 src/app.py\n")
    with Fleet(None, "desk", more=PROFILE + VERIFIER, env={"PYTHONPATH": str(released)}) as fleet:
        host = fleet["desk"]
        done = run(host, repo, [REPAIRED, HELD, PLAIN], "--check", CHECK, "--verify", "verifier", "--wait")
        assert done.code == FAILED, done
        repo.commit(1, "lead", mine="written during the night\n")
        host.cli("review", "--update", cwd=repo.folder, limit_s=300)

        code, report = review(host, repo)
        assert (code, report["behind"]) == (FAILED, 0), report
        verdicts = [(task["state"], task["decision"], task["verified"]) for task in report["tasks"][:3]]
        assert verdicts == [("passed", None, "repaired"), ("passed", "held", "done"), ("passed", None, "done")]
        host.ok("backup", str(folder / "backup.db"))
        host.stop()
        shutil.copytree(repo.folder, folder / "copy")
        yield types.SimpleNamespace(
            host=host, repo=repo, backup=folder / "backup.db", copy=Repo(folder / "copy"), report=report
        )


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
    assert changed(repo, own, "HEAD") == ["a", "c", "fixed", "src/app.py", "tests/app.sh", "tests/test_fixed.sh"]


def test_the_run_is_whole_after_an_upgrade(night, current):
    night.host.env["PYTHONPATH"] = str(current)
    night.host.up()
    assert_whole(night.host, night.repo, night.report)


def test_the_run_is_whole_after_a_restore(night):
    with machine("desk") as new:
        new.ok("restore", str(night.backup))
        new.ok("up")
        assert_whole(new, night.copy, night.report)
