"""With the system's git and the newest, no program runs, and the user's branches stay as they are."""

import contextlib
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.e2e.teams import PROFILE, fetch, spawn_here, stop, worktree_of
from tests.support.in_process import InProcessFleet
from tests.support.mirror import MIRROR
from tests.support.repositories import Repo

newest_git_for_a_release = pytest.mark.parametrize(
    "box", ["system", pytest.param("newest", marks=pytest.mark.release)], indirect=True
)


@pytest.fixture(scope="module", params=["system", "newest"])
def box(request, tmp_path_factory):
    """One host, which also plays the laptop. Its user has a git configuration of its own."""
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "newest":
            assert (MIRROR / "git.json").exists(), "run `make mirror`"
            folder = tmp_path_factory.mktemp("bin")
            (folder / "git").symlink_to(MIRROR / "git/bin/git")
            patch.setenv("PATH", str(folder), prepend=os.pathsep)
        patch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path_factory.mktemp("home") / "gitconfig"))
        with InProcessFleet("box", standalone=True, more=PROFILE) as fleet:
            assert shutil.which("git", path=fleet["box"].env["PATH"]) == shutil.which("git")
            assert fleet["box"].env["GIT_CONFIG_GLOBAL"] == os.environ["GIT_CONFIG_GLOBAL"]
            yield fleet["box"]


@pytest.fixture
def laptop(box):
    return box


def test_no_configured_hook_or_filter_runs(box, repo, name, tmp_path, request):
    repo.commit(-30, "lead", _gitattributes="* filter=trap\n")
    repo.git("clone", "-q", repo.cwd, str(clone := tmp_path / "clone"))
    command = f"touch {tmp_path}/ran && :"
    events = "".join(f"event = {each}\n" for each in ("post-checkout", "reference-transaction", "post-index-change"))
    (included := tmp_path / "included").write_text(f'[filter "trap"]\nsmudge = {command}\n')
    user = Path(os.environ["GIT_CONFIG_GLOBAL"])
    user.write_text(f'[includeIf "gitdir:**/worktrees/*"]\npath = {included}\n')
    request.addfinalizer(user.unlink)
    for number, config in enumerate((user, included, repo.folder / ".git/config", clone / ".git/config")):
        with config.open("a") as file:
            file.write(f'[hook "a=b.{number}"]\ncommand = {command}\n{events}')
    for options in ((), ("--cwd", str(clone))):
        [agent] = spawn_here(box, repo, "--name", name, *options)
        worktree_of(box, agent).write(1, a_txt="work")
        fetch(box, repo, agent)
        stop(box, repo, agent)
    assert not (tmp_path / "ran").exists()
    repo.git("branch", "proof")
    assert (tmp_path / "ran").exists() == ("hook.<friendly-name>.command" in repo.git("help", "--config"))


@newest_git_for_a_release
@pytest.mark.parametrize(
    ("start", "finish"),
    [
        ("rebase main", "rebase --skip"),
        ("rebase --apply main", "rebase --skip"),
        ("rebase --update-refs main above", "rebase --skip"),
        pytest.param("merge main", "merge --abort", marks=pytest.mark.release),
        ("bisect start HEAD HEAD~2", "bisect reset"),
    ],
)
def test_a_branch_stays_during_an_operation_on_it(box, repo, agent, tree, tmp_path, start, finish):
    tip = tree.commit(1, "agent", src__app_py="theirs")
    branch = fetch(box, repo, agent)[0]["branch"]
    repo.commit(2, "user", src__app_py="mine")
    repo.git("branch", "above", branch)
    if "--apply" in start:
        repo.git("worktree", "add", "-q", str(tmp_path / "linked"), branch)
        mine = Repo(tmp_path / "linked")
    else:
        repo.git("switch", "-q", "above" if "above" in start else branch)
        mine = repo
    with contextlib.suppress(subprocess.CalledProcessError):  # at the conflict
        mine.git(*start.split())
    tree.commit(3, "agent", b_txt="more")
    assert fetch(box, repo, agent)[0]["branch"] == f"{branch}.2"
    assert repo.git("rev-parse", branch) == tip
    mine.git(*finish.split())


@newest_git_for_a_release
def test_a_name_that_clashes_gets_another(box, repo, agent, name):
    clashes = {
        "fleet": f"fleet-box-{name}",
        "fleet/box": f"fleet-box-{name}",
        f"fleet/box/{name}/a": f"fleet/box/{name}.2",
    }
    for existing, chosen in clashes.items():
        repo.git("branch", existing)
        assert fetch(box, repo, agent)[0]["branch"] == chosen
        repo.git("branch", "-D", existing, chosen)
