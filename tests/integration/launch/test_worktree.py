"""Per-agent worktrees in a real repository. Removing one never loses work and runs nothing that its agent planted."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from fleettrio._util.processes import environment_of
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.worktree import make_worktree
from fleettrio.daemon.agents.launch.worktree_removal import REMOVED, remove_worktree
from fleettrio.daemon.git.repository import compare_worktree, take_snapshot
from fleettrio.daemon.git.unsaved import CHANGED
from fleettrio.testing.agents.room import until
from fleettrio.wire.causal import Causal
from tests.integration.launch.conftest import AUTHOR, COMMITTER, LaunchHost, git
from tests.support.repositories import NO_MAINTENANCE

PRELUDE = """set -e
commit() { echo "$1" > "$1"; git add "$1"; git commit -qm "$1"; }
init() { git -c protocol.file.allow=always submodule -q update --init; }
"""
SUBMODULE = """
git init -q -b main ../lib; (cd ../lib; commit l; git tag v1)
git -c protocol.file.allow=always submodule -q add "$PWD/../lib" lib; git commit -qm lib
"""
FILTER = """
git config filter.x.clean 'tr a-z A-Z'; git config filter.x.smudge 'tr A-Z a-z'; git config filter.x.required true
echo '*.bin filter=x' > .gitattributes; git add .gitattributes; commit z.bin
"""


def sh(folder: Path, script: str) -> str:
    env = {"PATH": os.environ["PATH"], **AUTHOR, **COMMITTER, "GIT_CONFIG_GLOBAL": "/dev/null", **NO_MAINTENANCE}
    done = subprocess.run(["sh", "-c", PRELUDE + script], cwd=folder, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


async def worktree_of(host: LaunchHost, setup: str = "", *, released: bool = False) -> tuple[Path, Path]:
    """Return a repository and an agent's worktree, which is made as the released versions did if `released`."""
    repository, path = host.repository(), host.work / "trees" / "w-1"
    sh(repository, setup)
    if released:
        git(repository, "worktree", "add", "-q", "-b", "fleettrio/w-1", str(path), "HEAD")
    else:
        await make_worktree(repository, path.parent, path.name, host.env)
    return repository, path


def files_of(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def state_of(repository: Path) -> tuple[str, str]:
    return git(repository, "for-each-ref"), git(repository, "worktree", "list", "--porcelain")


async def test_the_remains_of_an_earlier_removal_do_not_skip_the_checks(host):
    _, path = await worktree_of(host)
    sh(path, f"echo work > unsaved; mkdir ../{path.name}{REMOVED}")
    await remove_worktree(path)
    assert (path / "unsaved").read_text() == "work\n"


async def test_worktree_has_its_own_branch_and_the_requested_directory(host: LaunchHost) -> None:
    repository = host.repository()
    worktree = await make_worktree(repository / "src", host.work / "trees", "w-1", host.env)
    assert (worktree.cwd / "a.txt").read_text() == "a\n"
    assert worktree.cwd == worktree.path / "src"
    assert git(worktree.path, "branch", "--show-current") == worktree.branch == "fleettrio/w-1"
    assert git(repository, "branch", "--show-current") == "main"


CLEAN = {
    "untouched": ("ln -s src link; echo > run; chmod +x run; git add .; git commit -qm more", ""),
    "touched": ("", "touch src/a.txt; mkdir -p empty/folder"),
    "submodule": (SUBMODULE, "init"),
    "submodule-behind": (SUBMODULE + "(cd lib; commit newer)", "init"),
    "no-reflog": ("git config core.logAllRefUpdates false", ""),
    "unused-submodule": (SUBMODULE, ""),
    "filter": (FILTER, ""),
    "line-endings": ("echo '* text eol=crlf' > .gitattributes; git add .; commit z", ""),
    "sparse": ("", "git sparse-checkout set other"),
    "detached-checkout": ("git checkout -q --detach; commit d", ""),
}


@pytest.mark.parametrize("case", CLEAN)
async def test_clean_worktree_is_removed_with_its_branch(host: LaunchHost, case: str) -> None:
    setup, steps = CLEAN[case]
    repository, path = await worktree_of(host, setup)
    sh(path, steps)
    note = await remove_worktree(path)
    assert not path.exists(), note
    assert "fleettrio/w-1" in note
    assert "fleettrio" not in git(repository, "for-each-ref")
    assert not list(host.work.glob("trees-*"))
    assert await remove_worktree(path) == ""


UNSAVED = {
    "hidden-untracked": ("git config status.showUntrackedFiles no", "echo > new.py", "new.py"),
    "ignored": ("echo .env > .git/info/exclude", "echo secret > .env", "ignored files (.env)"),
    "same-size-edit": ("git config core.checkStat minimal", "echo b > src/a.txt", "src/a.txt"),
    "deleted": ("", "rm src/a.txt", "src/a.txt"),
    "mode": ("git config core.fileMode false", "chmod +x src/a.txt", "src/a.txt"),
    "staged-only": ("", "echo b > src/a.txt; git add .; echo a > src/a.txt", "src/a.txt"),
    "assume-unchanged": ("", "git update-index --assume-unchanged src/a.txt; echo b > src/a.txt", "src/a.txt"),
    "skip-worktree": ("", "git update-index --skip-worktree src/a.txt; echo b > src/a.txt", "src/a.txt"),
    "filtered-edit": (FILTER, "echo y.bin > z.bin", "z.bin"),
    "detached": ("", "git checkout -q --detach; commit d", "no branch"),
    "worktree-ref": ("", "git update-ref refs/worktree/k $(git commit-tree -m k HEAD^{tree})", "refs/worktree/k"),
    "bisect": ("", "git bisect start", "BISECT_"),
    "merge": (
        "git checkout -qb b; commit b; git checkout -q main",
        "git merge -s ours --no-ff --no-commit b",
        "MERGE_",
    ),
    "rebase": ("", "commit r; GIT_SEQUENCE_EDITOR='echo break >>' git rebase -qi HEAD~", "rebase-merge"),
    "locked": ("", "git worktree lock .", "locked"),
    "nested": ("", "git init -q src; cd src; git add .; git commit -qm n", "src/.git"),
    "embedded": ("", "git init -q e; (cd e; commit n); git add e; git commit -qm e", "nested repositories (e/)"),
    "submodule-file": (SUBMODULE + "git config submodule.lib.ignore all", "init; echo > lib/new", "lib/new"),
    "submodule-folder": (SUBMODULE, "echo > lib/new", "lib/"),
    "submodule-commit": (SUBMODULE, "init; (cd lib; commit s); git commit -qam s", "submodules (lib)"),
    "submodule-reflog": (SUBMODULE, "init; (cd lib; commit s); init; git submodule deinit lib", "submodules (lib)"),
}


@pytest.mark.parametrize("case", UNSAVED)
async def test_worktree_with_unsaved_work_is_kept_and_the_work_is_named(host: LaunchHost, case: str) -> None:
    setup, steps, named = UNSAVED[case]
    _, path = await worktree_of(host, setup)
    sh(path, steps)
    before = files_of(host.work)
    note = await remove_worktree(path)
    record = {host.work / "trees-git/w-1.unfetched": b""} if CHANGED in note else {}
    assert files_of(host.work) == before | record
    assert named in note
    assert str(path) in note


@pytest.mark.parametrize("released", [False, pytest.param(True, marks=pytest.mark.release)])
@pytest.mark.parametrize(
    ("before", "after", "ref"),
    [
        ("", "", "refs/heads/fleettrio/w-1"),
        ("", "git symbolic-ref refs/heads/alias refs/heads/fleettrio/w-1", "refs/heads/fleettrio/w-1"),
        ("", "git checkout -q --detach main", "refs/heads/fleettrio/w-1"),
        ("git checkout -qb feature", "", "refs/heads/feature"),
        ("", "git reset -q --hard main", ""),
        ("git checkout -q --detach", "git checkout -q fleettrio/w-1", ""),
    ],
)
async def test_commits_stay_reachable(host: LaunchHost, before: str, after: str, ref: str, released: bool) -> None:
    repository, path = await worktree_of(host, released=released)
    commit = sh(path, f"{before}\ncommit work; git rev-parse HEAD\n{after}")
    note = await remove_worktree(path)
    if released and not ref:
        assert path.exists()
        assert commit[:12] in note
        return
    assert not path.exists()
    assert git(repository, "rev-parse", ref or f"refs/fleettrio/w-1/{commit[:12]}") == commit
    assert (ref.removeprefix("refs/heads/") or "refs/fleettrio/w-1/") in note


async def test_worktree_is_kept_while_the_agents_command_runs_in_it(
    host: LaunchHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fleettrio.daemon.agents.launch.worktree_removal.EXIT_LIMIT_S", 0)
    _, path = await worktree_of(host)
    command = await trio.lowlevel.open_process(
        ["/bin/cat"], stdin=subprocess.PIPE, cwd=path, env={"FLEETTRIO_MSG_ID": "1"}
    )
    async with command.stdin:
        await until("the command has started", lambda: environment_of(command.pid))
        assert str(command.pid) in await remove_worktree(path)
    await command.wait()
    assert path.exists()


PLANT = """
plant() {
  git config $1 filter.p.clean "touch $RAN; cat"; git config $1 filter.p.smudge "touch $RAN; cat"
  git config $1 core.fsmonitor "touch $RAN"; git config $1 core.hooksPath "$RAN-hooks"
  echo '* filter=p' > .gitattributes
}
mkdir $RAN-hooks; printf '#!/bin/sh\\ntouch %s' $RAN > $RAN-hooks/reference-transaction; chmod +x $RAN-hooks/*
"""
PLANTED = {
    "replaced-repository": "rm .git; git init -q; git add src; commit c; plant",
    "redirected-link": "rm .git; git init -q --separate-git-dir ../../own; git add src; commit c; plant",
    "shared-config": "plant",
    "worktree-config": "git config extensions.worktreeConfig true; plant --worktree",
    "submodule": "init; cd lib; plant; echo m > l",
    "clean-worktree": "plant; rm .gitattributes; echo '* filter=p' > ../../repo/.git/info/attributes",
}


@pytest.mark.parametrize("released", [False, pytest.param(True, marks=pytest.mark.release)])
@pytest.mark.parametrize("case", PLANTED)
async def test_nothing_that_the_agent_planted_runs(host: LaunchHost, case: str, released: bool) -> None:
    _, path = await worktree_of(host, SUBMODULE if case == "submodule" else "", released=released)
    ran = host.work / "ran"
    sh(path, f"RAN={ran}{PLANT}{PLANTED[case]}; touch -d tomorrow {path}/src/a.txt")
    snapshot = await take_snapshot(str(path), [], ["src/a.txt"])
    causal = Causal(repo=snapshot.repo, head=snapshot.head, paths=snapshot.paths, fingerprints=(bytes(32),))
    assert (await compare_worktree(str(path), causal)).files
    if case == "replaced-repository":
        with pytest.raises(LaunchError):
            await make_worktree(path, path.parent, "w-2", host.env)
    await remove_worktree(path)
    assert not ran.exists()
    assert path.exists() == (case != "clean-worktree")


async def test_repository_hooks_do_not_run(host: LaunchHost) -> None:
    await worktree_of(host, "mkdir -p .git/hooks; cd .git/hooks; echo 'touch ../ran' > post-checkout; chmod +x *")
    assert not list(host.work.rglob("ran"))


@pytest.mark.parametrize(
    ("setup", "folder", "reason"),
    [
        ("mkdir new; echo > new/file", "new", "cwd"),
        ("ln -s / out; git add .; git commit -qm out; rm out; mkdir out", "out", "cwd"),
        ("git sparse-checkout set other; mkdir src", "src", "cwd"),
        (FILTER + "git config filter.x.smudge false", "", "worktree"),
        ("git branch fleettrio", "", "worktree"),
    ],
)
async def test_failed_creation_leaves_the_repository_as_it_was(
    host: LaunchHost, setup: str, folder: str, reason: str
) -> None:
    repository = host.repository()
    sh(repository, setup)
    before = state_of(repository)
    with pytest.raises(LaunchError) as caught:
        await make_worktree(repository / folder, host.work / "trees", "w-1", host.env)
    assert caught.value.reason == reason
    assert not folder or str(repository / folder) in str(caught.value)
    assert state_of(repository) == before
    assert not list(host.work.glob("trees*/*"))


async def test_cancelled_checkout_leaves_the_repository_as_it_was(host: LaunchHost) -> None:
    repository, started = host.repository(), host.work / "started"
    sh(repository, FILTER + f"git config filter.x.smudge 'touch {started}; sleep 600'")
    before = state_of(repository)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(make_worktree, repository, host.work / "trees", "w-1", host.env)
        await until("the filter runs", started.exists)
        nursery.cancel_scope.cancel()
    assert state_of(repository) == before
    assert not list(host.work.glob("trees*/*"))


async def test_directory_outside_a_repository_is_an_error(host: LaunchHost) -> None:
    with pytest.raises(LaunchError, match="not a git repository") as caught:
        await make_worktree(host.work, host.work / "trees", "w-1", host.env)
    assert caught.value.reason == "worktree"


async def test_read_only_folders_are_removed_without_roots_rights(host: LaunchHost) -> None:
    _, path = await worktree_of(host, "echo cache > .git/info/exclude")
    sh(path, "mkdir -p cache/mod ../../outside; echo > cache/mod/a; ln -s ../../../outside cache; chmod -R a-w cache")
    (host.work / "outside").chmod(0o500)
    script = (
        "import pathlib, sys, trio; from fleettrio.daemon.agents.launch.worktree_removal import remove_worktree;"
        "print(trio.run(lambda: remove_worktree(pathlib.Path(sys.argv[1]), discard_ignored=True)))"
    )
    unprivileged = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] * (os.geteuid() == 0)
    await trio.run_process([*unprivileged, sys.executable, "-c", script, path])
    assert not list(host.work.glob("trees*/*"))
    assert (host.work / "outside").stat().st_mode & 0o777 == 0o500


@pytest.mark.release_variants
@pytest.mark.parametrize("hidden", ["trees-git", "trees"])
async def test_worktree_that_cannot_be_checked_is_kept_with_its_records(host: LaunchHost, hidden: str) -> None:
    _, path = await worktree_of(host)
    before = files_of(host.work / "trees-git"), files_of(path)
    script = (
        "import pathlib, sys, trio; from fleettrio.daemon.agents.launch.worktree_removal import remove_worktree;"
        "print(trio.run(remove_worktree, pathlib.Path(sys.argv[1])))"
    )
    unprivileged = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] * (os.geteuid() == 0)
    (host.work / hidden).chmod(0)
    done = await trio.run_process([*unprivileged, sys.executable, "-c", script, path], capture_stdout=True)
    (host.work / hidden).chmod(0o700)
    assert b"kept" in done.stdout
    assert (files_of(host.work / "trees-git"), files_of(path)) == before
