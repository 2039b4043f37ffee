"""A run that is under way while its host is backed up, restored, moved or uninstalled, or its task erased."""

import shlex
import shutil

import pytest

from fleettrio._util.processes import is_running
from fleettrio.runs.host.store import RunStore, run_folders
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.teams import new_project
from tests.support.runs import CHECK, PROFILE, await_run, changed, review, run
from tests.support.stored_runs import stored_run


@pytest.fixture
def repo(tmp_path):
    return new_project(tmp_path)


@pytest.fixture
def host():
    with Fleet(None, "desk", more=PROFILE) as fleet:
        yield fleet["desk"]


@pytest.fixture
def server(host, repo, tmp_path):
    """Start a run, and return the pid of a server that its second task has started. That task's next attempt passes."""
    file = tmp_path / "server"
    hang = f"touch half; setsid sleep 600 >/dev/null 2>&1 & echo $! > {file}; sleep 600"
    tasks = [f"DO: mkdir {tmp_path}/once && touch a", f"hunter2 DO: test -e {file} || {{ {hang}; }}; touch b"]
    started = run(host, repo, tasks, "--check", CHECK, "--attempts", "1")
    assert started.code == 0, started.err
    return int(wait_until("the second task hangs", lambda: file.exists() and file.read_text(), 300))


@pytest.mark.parametrize("is_lost", [False, True])
def test_restored_run_continues(host, repo, server, tmp_path, is_lost):
    file = str(tmp_path / "backup.db")
    host.ok("backup", file)
    host.kill()
    host.ok("restore", file)
    assert not is_running(server)
    if is_lost:
        shutil.rmtree(host.paths.runs_dir)
        host.ok("restore", file)
    host.up()
    await_run(host, repo)
    code, report = review(host, repo)
    assert (code, changed(repo, "HEAD", "run/tasks/all")) == (0, ["a", "b"])
    assert [changed(repo, "HEAD", ref) for ref in report["tasks"][1]["kept"]] == ([] if is_lost else [["half"]])


def test_erased_task_is_cancelled(host, repo, server):
    (folder,) = run_folders(host.paths.runs_dir)
    host.ok("erase", *wait_until("the id is stored", lambda: RunStore(folder).task(2).messages))
    await_run(host, repo)
    assert [task["state"] for task in review(host, repo)[1]["tasks"]] == ["passed", "cancelled"]
    assert (is_running(server), b"hunter2" in (folder / "run.db").read_bytes()) == (False, False)


def test_a_damaged_run_ends_its_agents_and_can_be_stopped(host, repo, server):
    (folder,) = run_folders(host.paths.runs_dir)
    (folder / "run.db").write_bytes(b"")
    wait_until("its agent has been ended", lambda: not is_running(server), 300)
    host.ok("stop", "run:tasks", cwd=repo.folder)
    assert any(folder.glob("checkouts/*/half"))


def test_purge_ends_the_agents_and_keeps_what_was_not_fetched(host, repo, server):
    (folder,) = run_folders(host.paths.runs_dir)
    stored_run(host.paths, repo, name="fetched", fetched_at=2**50)
    unsaved = stored_run(host.paths, repo, name="unsaved", fetched_at=2**50).folder
    (unsaved / "set-aside/agent").mkdir(parents=True)
    lines = host.ok("uninstall", "--purge", "--yes").out.decode().splitlines()
    assert (is_running(server), set(run_folders(host.paths.runs_dir))) == (False, {folder, unsaved})
    (command,) = (shlex.split(line) for line in lines if line.startswith("  git fetch") and folder.name in line)
    repo.git(*command[1:])
    assert changed(repo, "HEAD", repo.git("rev-parse", "--branches=run/tasks")) == ["a"]
    assert (any(folder.glob("checkouts/*/half")), RunStore(folder).task(2).is_cancelled) == (True, True)


def test_run_finishes_in_a_moved_home_with_all_its_work(host, repo, server):
    host.stop()
    home = host.paths.config_dir
    moved = Host("desk", home.rename(home.with_name("moved")), host.env)
    moved.up()
    try:
        await_run(moved, repo)
        first, second = review(moved, repo)[1]["tasks"]
    finally:
        moved.stop()
        moved.paths.config_dir.rename(home)
    assert [changed(repo, "HEAD", ref) for ref in (first["branch"], *second["kept"])] == [["a"], ["half"]]
    assert (second["state"], is_running(server)) == ("passed", False)
