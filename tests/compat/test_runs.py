"""Runs between the working tree on `alpha` and a release on `beta`."""

import pytest

from fleettrio.errors import FAILED, WAITING
from fleettrio.runs.host.store import RunStore, run_folders
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import before, mixed_fleet, restart_with, since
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
def test_run_on_a_released_host_is_updated_and_continues_after_its_upgrade(fleet, tmp_path):
    alpha, beta = fleet
    repo = new_project(tmp_path)
    hang = f"touch {tmp_path}/began; until test -e {tmp_path}/upgraded; do sleep 0.2; done"
    tasks = ["DO: touch a", f"DO: {hang}; touch b", "DO: touch c"]
    assert run(alpha, repo, tasks, "--on", "beta", "--in-order").code == FAILED
    assert run_plan(alpha, repo, "--on", "beta").code == FAILED
    assert not list(beta.paths.state_dir.glob("projects/*"))
    started = run(alpha, repo, tasks, "--on", "beta", "--check", CHECK, "--no-settle")
    assert started.code == 0, started.err
    assert run(alpha, repo, tasks, "--on", "beta", "--warm").code == FAILED
    assert another_list(alpha, repo, "beta").code == FAILED
    alpha.ok("run", str(tmp_path / "tasks.md"), "--on", "beta", cwd=repo.folder)  # without --with
    wait_until("the second task hangs", (tmp_path / "began").exists, 300)
    code, report = review(alpha, repo)
    assert (code, changed(repo, "main", report["tasks"][0]["branch"])) == (WAITING, ["a"])
    restart_with(beta, alpha.env.get("PYTHONPATH", ""))
    assert run(alpha, repo, tasks, "--on", "beta", "--in-order").code == FAILED
    assert run(alpha, repo, tasks, "--on", "beta").code == 0
    (tmp_path / "upgraded").touch()
    code, report = review(alpha, repo, "--wait")
    assert (code, [task["state"] for task in report["tasks"]]) == (0, ["passed"] * 3)
    assert changed(repo, "main", "run/tasks/all") == ["a", "b", "c"]


@since("0.5", all_in_ci=True)
def test_a_released_laptop_starts_updates_and_reviews_a_run(fleet, tmp_path):
    alpha, beta = fleet
    grant(fleet, "beta", "manage:alpha")
    repo = new_project(tmp_path)
    started = run(beta, repo, ["DO: touch a"], "--on", "alpha", "--check", CHECK)
    assert started.code == 0, started.err
    with RunStore(*run_folders(alpha.paths.runs_dir)).editing_run() as stored:
        stored.extra.warm = True
    assert another_list(beta, repo, "alpha").code == FAILED
    assert run(beta, repo, ["DO: touch a"], "--on", "alpha", "--attempts", "3").code == 0
    view = shown(alpha, repo)
    assert (view.options.attempts, view.extra.warm) == (3, True)
    code, report = review(beta, repo, "--wait")
    assert (code, [task["state"] for task in report["tasks"]]) == (0, ["passed"])
    assert changed(repo, "main", "run/tasks/all") == ["a"]


def run_plan(host, repo, *options):
    plan = b"## Task 1: A\n\n- [ ] DO: touch a\n\n## Task 2: B\n\n- [ ] DO: touch b\n"
    return host.cli("run", "-", "--with", "scripted", *options, given=plan, cwd=repo.folder)


def another_list(host, repo, far):
    command = ("run", "-", "--name", "tasks", "--on", far, "--with", "scripted")
    return host.cli(*command, given=b"- DO: touch other", cwd=repo.folder)
