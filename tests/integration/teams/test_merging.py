"""`fetch` counts what HEAD lacks, and prints a command that takes it."""

import shlex

import pytest

from tests.support.e2e.teams import fetch, spawn_here, stop, worktree_of


def take(repo, result):
    if result["commit_first"]:
        repo.git("add", *result["commit_first"])
        repo.git("commit", "-qm", "mine")
    repo.git(*shlex.split(result["merge_command"])[1:])


@pytest.mark.parametrize(
    "uncommitted",
    [pytest.param({}, marks=pytest.mark.release), {"tasks_txt": "list", "src__app_py": "v2\n"}],
    ids=["clean", "dirty"],
)
def test_the_command_takes_only_new_work_and_the_next_agent_reuses_the_branch(laptop, box, repo, name, uncommitted):
    repo.write(0, **uncommitted)
    [agent] = spawn_here(laptop, repo, "--name", name)
    tree = worktree_of(box, agent)
    for number, files in enumerate(({"a_txt": "a"}, {"src__app_py": "v3\n"})):
        tree.commit(number, "agent", **files)
        [result] = fetch(laptop, repo, agent)
        assert (result["commits"], result["changes"].split()[0]) == (1, "1")
        assert result["commit_first"] == ["src/app.py"] * bool(number and uncommitted)
        take(repo, result)
    assert repo.git("show", "HEAD:src/app.py", "HEAD:a.txt") == "v3\na"
    assert repo.git("status", "--porcelain") == "?? tasks.txt" * bool(uncommitted)
    [result] = fetch(laptop, repo, agent)
    assert (result["commits"], result["merge_command"]) == (0, "")

    stop(laptop, repo, agent)
    repo.git("switch", "-q", "--detach", "HEAD~2")
    spawn_here(laptop, repo, "--name", name)
    repo.git("switch", "-q", "main")
    worktree_of(box, agent).commit(3, "agent", b_txt="b")
    assert fetch(laptop, repo, agent)[0]["branch"] == result["branch"]
    assert repo.git("for-each-ref", "--contains", result["commit"], "refs/fleettrio/saved")


def test_work_with_a_merge_is_merged_with_the_uncommitted_files(laptop, box, repo, name):
    repo.write(0, new__tasks_txt="list")
    [agent] = spawn_here(laptop, repo, "--name", name)
    tree = worktree_of(box, agent)
    side = tree.commit(1, "agent", a_txt="a")
    tree.git("reset", "-q", "--hard", "HEAD^")
    tree.git("merge", "-q", "--no-ff", side)
    take(repo, fetch(laptop, repo, agent)[0])
    assert repo.git("diff", tree.head) == ""
