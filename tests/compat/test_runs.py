"""Runs between the working tree on `alpha` and a release on `beta`."""

import pytest

from fleettrio.errors import FAILED
from fleettrio.runs.host.store import RunStore, run_folders
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import before, mixed_fleet, since
from tests.support.e2e.attention import items, wait_item
from tests.support.e2e.teams import grant, new_project
from tests.support.runs import CHECK, PROFILE, changed, review, run, shown
from tests.support.stored_runs import stored_run


@pytest.fixture
def fleet(broker, released):
    with mixed_fleet(broker, released, more=PROFILE) as fleet:
        fleet["alpha"].ok("host", "grant", "alpha", "manage:beta", "spawn:scripted")
        fleet.carry(fleet["beta"])
        yield fleet


@before("0.5", all_in_ci=True)
def test_run_is_refused_before_the_project_is_sent(fleet, tmp_path):
    repo = new_project(tmp_path)
    done = fleet["alpha"].cli("run", "-", "--on", "beta", "--with", "scripted", given=b"- A", cwd=repo.folder)
    assert (done.code, "beta" in done.err) == (FAILED, True), done.err
    project = repo.git("rev-list", "--max-parents=0", "HEAD")
    assert not list(fleet["beta"].paths.state_dir.glob(f"projects/*-{project[:8]}*"))
    assert fleet["alpha"].cli("review", cwd=repo.folder).code == FAILED


@since("0.4", all_in_ci=True)
def test_a_released_manager_lists_and_dismisses_a_finished_run(fleet, tmp_path):
    grant(fleet, "beta", "manage:alpha")
    stored_run(fleet["alpha"].paths, new_project(tmp_path))
    item = wait_item(fleet["beta"], "run")
    wait_until("its overview has the item", lambda: item.id in fleet["beta"].ok().out.decode())
    fleet["beta"].ok("status", "--dismiss", item.id)
    assert items(fleet["alpha"], "run") == []


@since("0.5", all_in_ci=True)
@pytest.mark.parametrize(("near", "far"), [("alpha", "beta"), ("beta", "alpha")], ids=["new to old", "old to new"])
def test_run_is_started_and_reviewed_from_the_other_host(fleet, tmp_path, near, far):
    grant(fleet, "beta", "manage:alpha")
    repo = new_project(tmp_path)
    started = run(fleet[near], repo, ["DO: touch a"], "--on", far, "--check", CHECK)
    assert started.code == 0, started.err
    other = ("run", "-", "--name", "tasks", "--on", far, "--with", "scripted")
    assert fleet[near].cli(*other, given=b"- DO: touch b", cwd=repo.folder).code == FAILED
    if near == "alpha":
        assert run(fleet[near], repo, ["DO: touch b"], "--on", far, "--warm").code == FAILED
        assert run(fleet[near], repo, ["DO: touch a"], "--on", far).code == 0
        fleet[near].ok("run", str(tmp_path / "tasks.md"), "--on", far, cwd=repo.folder)
    else:
        with RunStore(*run_folders(fleet[far].paths.runs_dir)).editing_run() as stored:
            stored.extra.warm = True
        assert run(fleet[near], repo, ["DO: touch a"], "--on", far, "--attempts", "3").code == 0
        view = shown(fleet[far], repo)
        assert (view.options.attempts, view.extra.warm) == (3, True)
    code, report = review(fleet[near], repo, "--wait")
    assert (code, [task["state"] for task in report["tasks"]]) == (0, ["passed"])
    assert changed(repo, "main", "run/tasks/all") == ["a"]
