"""What `review` advises once the user's branch has moved, lost commits, merged the work or gone."""

import re
import shlex

import pytest

from fleettrio.errors import FAILED, USAGE
from fleettrio.testing.fleet import Fleet
from tests.support.e2e.teams import new_project
from tests.support.repositories import Repo
from tests.support.runs import CHECK, QUIET_PROFILE, advice, changed, review, run

UPDATE = "fleettrio review --update"
MERGE = "git merge run/tasks/all"


@pytest.fixture(scope="module")
def box():
    with Fleet(None, "box", more=QUIET_PROFILE) as fleet:
        yield fleet["box"]


@pytest.fixture
def repo(tmp_path):
    return new_project(tmp_path)


def merge(repo):
    """Merge the run, which must be one plain commit for each task. Return the files that this has changed."""
    before = repo.head
    repo.git("merge", "--ff-only", "run/tasks/all")
    assert not repo.git("rev-list", "--merges", f"{before}..")
    return changed(repo, before, "HEAD")


def test_a_branch_that_has_moved_needs_an_update_even_without_a_conflict(box, repo):
    check = f"{CHECK} && ! test -e caller -a -e renamed -a ! -e adapter"
    assert run(box, repo, ["DO: touch caller MERGE: touch adapter"], "--check", check, "--wait").code == 0
    repo.commit(0, "lead", renamed="x")
    assert advice(box, repo) == (FAILED, [UPDATE])
    assert advice(box, repo, "--update") == (0, ["fleettrio review 1", MERGE])
    assert merge(repo) == ["adapter", "caller"]
    repo.commit(1, "lead", later="x")
    assert advice(box, repo) == (0, ["fleettrio prune --yes"])


def test_commits_that_the_user_has_removed_do_not_return(box, repo):
    kept = repo.head
    removed = [repo.commit(0, "lead", key="secret"), repo.commit(1, "lead", more="x")]
    assert run(box, repo, ["DO: touch a"], "--wait").code == 0
    repo.git("reset", "--hard", kept)
    assert advice(box, repo) == (FAILED, [UPDATE])
    text = box.cli("review", cwd=repo.folder).text
    assert [commit[:7] in text for commit in removed] == [True, True]

    assert advice(box, repo, "--update") == (0, [MERGE])
    assert (merge(repo), repo.git("rev-parse", "HEAD^")) == (["a"], kept)


def test_a_file_that_was_amended_out_of_the_base_is_not_overwritten(box, repo):
    repo.commit(0, "lead", local_conf="old")
    assert run(box, repo, ["DO: touch a"], "--wait").code == 0
    repo.git("rm", "--cached", "local.conf")
    repo.write(1, _gitignore="local.conf\n", local_conf="the only copy")
    repo.git("commit", "-a", "--amend", "--no-edit")
    amended = repo.head
    assert advice(box, repo) == (FAILED, [UPDATE])
    assert not repo.git("branch", "--list", "run/tasks/all")

    assert advice(box, repo, "--update") == (0, [MERGE])
    assert (merge(repo), repo.git("rev-parse", "HEAD^")) == (["a"], amended)
    assert (repo.folder / "local.conf").read_text() == "the only copy"


def test_a_follow_up_after_a_squash_survives_the_update(box, repo):
    assert run(box, repo, ["DO: echo a > a; echo wrong > wrong"], "--wait").code == 0
    repo.git("merge", "--squash", "run/tasks/all")
    repo.commit(0, "lead")
    assert advice(box, repo, "1", "--again", "DO: rm wrong", "--wait") == (FAILED, [UPDATE])
    assert advice(box, repo, "--update") == (0, [MERGE])
    assert (merge(repo), (repo.folder / "wrong").exists()) == (["wrong"], False)
    assert advice(box, repo) == (0, ["fleettrio prune --yes"])


def test_the_runs_own_branch_is_judged_until_another_is_named(box, repo):
    assert run(box, repo, ["DO: touch a"], "--wait").code == 0
    repo.git("switch", "-c", "feature")
    repo.commit(0, "lead", feature="x")
    for target in ("feature", "--detach"):
        repo.git("switch", target)
        assert advice(box, repo) == (0, [f"git switch main && {MERGE}"])
        refused = box.cli("review", "--update", cwd=repo.folder)
        assert (refused.code, "--onto" in refused.err) == (USAGE, True)

    repo.git("branch", "-f", "main", "feature")
    assert advice(box, repo) == (FAILED, [f"{UPDATE} --onto main"])
    repo.git("branch", "-D", "main")
    assert advice(box, repo) == (FAILED, [f"{UPDATE} --onto BRANCH"])
    for name in ("main", "run/tasks/all"):
        assert box.cli("review", "--update", "--onto", name, cwd=repo.folder).code == USAGE

    assert advice(box, repo, "--update", "--onto", "feature") == (0, [f"git switch feature && {MERGE}"])
    repo.git("switch", "feature")
    assert advice(box, repo) == (0, [MERGE])
    assert merge(repo) == ["a"]


def test_a_pushed_series_is_replaced_and_a_merged_one_can_only_be_pruned(box, repo, tmp_path):
    tasks = ["DO: echo x > shared", "DO: echo y > shared MERGE: grep -x '[xy]' shared | sort -o shared", "DO: touch c"]
    assert run(box, repo, tasks, "--wait").code == 0
    repo.git("init", "--bare", str(tmp_path / "remote"))
    repo.git("remote", "add", "origin", str(tmp_path / "remote"))
    repo.git("push", "origin", "run/tasks/all")
    assert advice(box, repo)[1][-1] == MERGE

    repo.commit(0, "lead", later="x")
    code, (*_, merging, pushing) = advice(box, repo, "--update")
    assert (code, merging, pushing) == (0, MERGE, "git push --force-with-lease origin run/tasks/all")
    repo.git(*shlex.split(pushing)[1:])
    assert advice(box, repo, "3", "--again", "DO: touch d", "--wait")[1][-1] == MERGE  # which only adds a commit
    assert merge(repo) == ["c", "d", "shared"]

    refused = box.cli("review", "1", "--drop", cwd=repo.folder)
    assert (refused.code, bool(re.search(r"git\s+revert", refused.err))) == (FAILED, True)
    code, report = review(box, repo)
    assert (code, {task["combined"] for task in report["tasks"]}) == (0, {"yes"})
    box.cli("prune", "--yes", cwd=repo.folder)  # it keeps the other projects' runs
    assert repo.git("branch", "--format=%(refname:short)") == "main"


def test_a_partial_clone_gets_the_files_of_the_commits_that_a_pull_has_passed(box, repo, tmp_path):
    repo.git("config", "uploadpack.allowFilter", "true")
    repo.git("clone", "-q", "--config", "user.name=lead", repo.folder.as_uri(), str(tmp_path / "clone"))
    clone = Repo(tmp_path / "clone")
    clone.git("fetch", "-q", "--filter=blob:none", "origin")  # which makes it a partial clone
    assert run(box, clone, ["DO: touch added"], "--wait").code == 0

    for text in ("first", "second"):
        repo.commit(0, "lead", notes=text)
    clone.git("pull", "-q", "--ff-only")
    assert "?" in clone.git("rev-list", "--objects", "--missing=print", "HEAD")

    assert advice(box, clone, "--update") == (0, [MERGE])
    assert merge(clone) == ["added"]
