"""`prune` removes a run's branch only if the caller's own branch has its work."""

import pytest

from fleettrio.git.projects.branches import place_all
from fleettrio.git.projects.packs import opened
from fleettrio.runs.laptop.fetching import FETCHED
from fleettrio.runs.laptop.pruning import prune_branches
from tests.support.repositories import Repo

ALL, PASSED, FAILED = "run/tasks/all", "run/tasks/1-a", "run/tasks/2-b"


@pytest.fixture
def repo(tmp_path):
    """A project that has fetched a run in which one task passed and one failed."""
    repo = Repo.new(tmp_path / "shop", README="shop")
    tips = {}
    for branch, start, files in ((PASSED, "main", {"a": "1\n"}), (FAILED, "main", {"b": "2\n"}), (ALL, PASSED, {})):
        repo.git("switch", "--detach", tips.get(start, start))
        tips[branch] = repo.commit(0, "agent", **files)
    repo.git("switch", "main")
    with opened(repo.folder) as scratch:
        place_all(scratch, tips, f"{FETCHED}run-1/")
    return repo


def prune(repo):
    """Return the branches that were removed."""
    before = set(repo.git("branch", "--format=%(refname:short)").split("\n"))
    commits = set(repo.git("rev-list", "--all").split())
    with opened(repo.folder) as scratch:
        listed = prune_branches(scratch, remove=False)
        assert prune_branches(scratch, remove=True) == listed
    assert set(repo.git("rev-list", "--all").split()) == commits
    assert before - set(repo.git("branch", "--format=%(refname:short)").split("\n")) == set(listed.merged)
    return listed.merged


@pytest.mark.parametrize("option", ["--ff", "--no-ff", "--squash"])
def test_only_the_merged_branches_of_a_merged_run_go(repo, option):
    assert prune(repo) == []
    repo.git("merge", option, ALL)
    repo.commit(1, "lead")
    repo.commit(2, "lead", a="1\nlater\n")
    repo.git("branch", "run/tasks/mine", "HEAD")
    assert prune(repo) == [PASSED, ALL]


def test_a_branch_stays_if_it_has_the_users_commit_or_is_checked_out(repo, tmp_path):
    repo.git("merge", ALL)
    repo.git("worktree", "add", str(tmp_path / "other"), ALL)
    repo.git("switch", PASSED)
    repo.commit(1, "lead", mine="x")
    repo.git("switch", "main")
    assert prune(repo) == []


@pytest.mark.parametrize("arguments", [(ALL,), ("--detach", ALL)])
def test_looking_at_a_run_is_no_merge(repo, arguments):
    repo.git("switch", *arguments)
    assert prune(repo) == []
