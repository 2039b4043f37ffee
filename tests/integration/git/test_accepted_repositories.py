"""fleettrio works in the repositories that the user's git accepts, and explains why it refuses one."""

import os
import subprocess

import pytest

from fleettrio._util.transfers import FileError
from fleettrio.attachments.handover import build_handover
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.worktree import make_worktree
from fleettrio.daemon.agents.launch.worktree_removal import remove_worktree
from fleettrio.daemon.git import repository
from fleettrio.daemon.git.command import GitError, run_git
from fleettrio.daemon.git.repository import compare_worktree, take_snapshot
from fleettrio.git.projects.fetching import fetch_work
from fleettrio.git.safety import OTHER_OWNER, find_worktree_root
from fleettrio.schema.teams import Members
from tests.support.repositories import Repo


@pytest.fixture
def repo(tmp_path, monkeypatch):
    """A repository of a user whose home folder is `tmp_path`."""
    for name in [name for name in os.environ if name.startswith(("GIT_", "XDG_CONFIG", "SUDO_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("GIT_CONFIG_NOSYSTEM", "1")
    monkeypatch.setattr(repository, "LIMIT_S", 60.0)
    (tmp_path / "out").mkdir()
    return Repo.new(tmp_path / "work", a_rs="one\n")


def give_to(repo, uid):
    subprocess.run(["chown", "-R", str(uid), repo.cwd], check=True)


async def assert_everything_works(repo, tmp_path, uid=None):
    base = repo.git("--git-dir=.git", "rev-parse", "HEAD")
    causal = (await take_snapshot(repo.cwd, [], ["a.rs"])).causal(base)
    give_to(repo, os.getuid())
    head = repo.commit(1, "other", a_rs="two\n")
    give_to(repo, uid or os.getuid())
    seen = await compare_worktree(repo.cwd, causal)
    assert (seen.head, seen.base, [file.path for file in seen.files]) == (head, base, ["a.rs"])
    assert build_handover(repo.folder, tmp_path / "out", base=base).paths
    worktree = await make_worktree(repo.folder, tmp_path / "trees", "w-1", {})
    assert (worktree.path / "a.rs").read_text() == "two\n"
    await remove_worktree(worktree.path)
    assert not worktree.path.exists()


@pytest.mark.needs_root
@pytest.mark.parametrize("how", ["path", "any", "tilde", "include", "variable"])
async def test_another_users_repository_that_the_user_trusts(repo, tmp_path, monkeypatch, how):
    entry = {"any": "*", "tilde": "~/work"}.get(how, repo.cwd)
    file = tmp_path / ("other" if how in ("include", "variable") else ".gitconfig")
    file.write_text(f"[safe]\ndirectory = {entry}\n")
    if how == "include":
        (tmp_path / ".gitconfig").write_text("[include]\npath = other\n")
    elif how == "variable":
        monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(file))
    give_to(repo, 12345)
    await assert_everything_works(repo, tmp_path, 12345)
    assert (await run_git(repo.cwd, "config", "safe.directory", codes=(1,))).stdout == b""  # no other setting applies


@pytest.mark.needs_root
@pytest.mark.parametrize("entries", [(), ("/elsewhere",), ("*", "")])
async def test_an_untrusted_repository_is_refused_with_the_remedy(repo, tmp_path, entries):
    (tmp_path / ".gitconfig").write_text("[safe]\n" + "".join(f"directory = {entry}\n" for entry in entries))
    repo.git("config", "safe.directory", "*")  # a repository cannot declare itself safe
    give_to(repo, 12345)
    with pytest.raises(GitError, match=OTHER_OWNER):
        await take_snapshot(repo.cwd, [])
    with pytest.raises(LaunchError, match=OTHER_OWNER):
        await make_worktree(repo.folder, tmp_path / "trees", "w-1", {})
    with pytest.raises(FileError, match=OTHER_OWNER):
        build_handover(repo.folder, tmp_path / "out", confined=True)


@pytest.mark.parametrize("target", ["store", "git-file"])
async def test_a_git_directory_behind_a_symlink(repo, tmp_path, target):
    repo.git("init", "--separate-git-dir", str(tmp_path / "store"))
    (repo.folder / ".git").rename(tmp_path / "git-file")
    (repo.folder / ".git").symlink_to(tmp_path / target)
    await assert_everything_works(repo, tmp_path)
    with pytest.raises(FileError) as refused:  # a sandboxed agent could link to a repository that it may not read
        build_handover(repo.folder, tmp_path / "out", confined=True)
    assert refused.value.reason == "foreign-objects"


def test_a_dangling_symlink_is_passed_over_as_git_does(repo):
    (inner := repo.folder / "inner").mkdir()
    (inner / ".git").symlink_to("missing")
    assert find_worktree_root(str(inner)) == Repo(inner).git("rev-parse", "--show-toplevel") == repo.cwd


async def test_a_repository_linked_into_an_agents_worktree_is_not_checked_out(repo, tmp_path):
    worktree = await make_worktree(repo.folder, tmp_path / "trees", "w-1", {})
    inner = Repo.new(worktree.path / "inner", b_rs="one\n")
    (inner.folder / ".git").rename(worktree.path / "store")
    (inner.folder / ".git").symlink_to("../store")
    with pytest.raises(LaunchError):
        await make_worktree(inner.folder, tmp_path / "trees", "w-2", {})


@pytest.mark.parametrize("link", ["refs/heads/fleet", "logs/refs/elsewhere"])
def test_fetch_for_an_agent_accepts_plain_refs_and_refuses_a_link(repo, tmp_path, link):
    def fetch():
        return [*fetch_work(lambda *_: Members([]), str(repo.folder), [], confined=True)]

    assert fetch() == []
    (repo.folder / ".git" / link).symlink_to(tmp_path / "out")
    with pytest.raises(FileError) as refusal:
        fetch()
    assert refusal.value.reason == "file-not-allowed"
