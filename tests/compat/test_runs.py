"""A run needs one release at both ends, except to stop it. `alpha` has the working tree, and `beta` a release."""

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.architecture.sources import ROOT
from tests.compat.releases import LATEST, OUTDATED, mixed_fleet, restart_with
from tests.support.e2e.attention import items, wait_item
from tests.support.e2e.teams import grant, new_project
from tests.support.runs import CHECK, PROFILE, await_run, changed, review, run, shown
from tests.support.stored_runs import stored_run


@pytest.fixture(scope="module")
def fleet(broker, released):
    with mixed_fleet(broker, released, more=PROFILE) as fleet:
        grant(fleet, "alpha", "manage:beta", "spawn:scripted")
        grant(fleet, "beta", "manage:alpha", "spawn:scripted")
        yield fleet


def held(folder):
    return f"DO: touch {folder}/began; until test -e {folder}/go; do sleep 0.2; done; touch b"


def assert_names(done, advice):
    assert (done.code, advice in done.err.rpartition("hint:")[2], "connect" in done.err) == (FAILED, True, False), done


@pytest.mark.parametrize(("laptop", "host"), [("alpha", "beta"), ("beta", "alpha")], ids=["older host", "older laptop"])
def test_run_is_refused_before_the_project_is_sent(fleet, tmp_path, laptop, host):
    assert_names(run(fleet[laptop], new_project(tmp_path), ["DO: touch a"], "--on", host), "update fleettrio on beta")
    assert not list(fleet[host].paths.state_dir.glob("projects/*"))


@pytest.mark.parametrize(
    ("released", "upgraded"),
    [(LATEST, "laptop"), (LATEST, "host"), pytest.param(OUTDATED, "laptop", marks=pytest.mark.release)],
    indirect=["released"],
)
def test_only_stop_works_while_one_end_is_older(broker, released, current, tmp_path, upgraded):
    repo = new_project(tmp_path)
    with Fleet(broker, "laptop", "host", more=PROFILE, env={"PYTHONPATH": str(released)}) as fleet:
        laptop, host = fleet
        laptop.ok("host", "grant", "laptop", "manage:host", "spawn:scripted")
        fleet.carry(host)
        assert run(laptop, repo, ["DO: touch a", held(tmp_path)], "--on", "host", "--check", CHECK).code == 0
        wait_until("the second task is under way", (tmp_path / "began").exists, 300)
        restart_with(fleet[upgraded], current)
        (older,) = fleet.hosts.keys() - {upgraded}

        for options in ([], ["1", "--drop"], *([["--wait"]] if upgraded == "laptop" else [])):
            assert_names(laptop.cli("review", *options, cwd=repo.folder), f"update fleettrio on {older}")
        laptop.ok("stop", "run:tasks", cwd=repo.folder)

        restart_with(fleet[older], current)
        code, report = review(laptop, repo, "--wait")
        assert (code, [task["state"] for task in report["tasks"]]) == (FAILED, ["passed", "cancelled"])
        assert changed(repo, "main", "run/tasks/all") == ["a"]


def test_a_released_manager_lists_and_dismisses_a_finished_run(fleet, tmp_path):
    stored_run(fleet["alpha"].paths, new_project(tmp_path))
    item = wait_item(fleet["beta"], "run")
    wait_until("its overview has the item", lambda: item.id in fleet["beta"].ok().out.decode())
    fleet["beta"].ok("status", "--dismiss", item.id)
    assert items(fleet["alpha"], "run") == []


@pytest.mark.real_exec
def test_follow_up_after_an_upgrade_without_a_restart_names_restart(released, current, tmp_path):
    repo = new_project(tmp_path)
    (packages := tmp_path / "packages").symlink_to(released)
    with Fleet(None, "desk", more=PROFILE, env={"PYTHONPATH": str(packages)}) as fleet:
        host = fleet["desk"]
        assert run(host, repo, ["DO: touch a"], "--check", CHECK, "--wait").code == 0
        packages.unlink()
        packages.symlink_to(ROOT / "src")
        follow_up = ("review", "1", "--again", "DO: touch b")
        assert_names(host.cli(*follow_up, cwd=repo.folder), "fleettrio restart")

        # A laptop that still has the release is not refused. The host's daemon then starts the new runner.
        host.cli(*follow_up, cwd=repo.folder, env={"PYTHONPATH": str(released)})
        await_run(host, repo, lambda view: view.summary.state == "stalled")
        assert "`fleettrio restart` on desk" in shown(host, repo).detail

        restart_with(host, current)
        code, _ = review(host, repo, "--wait")
        assert (code, changed(repo, "main", "run/tasks/all")) == (0, ["a", "b"])


def test_released_command_runs_through_the_current_daemon(released, tmp_path):
    repo = new_project(tmp_path)
    with Fleet(None, "desk", more=PROFILE) as fleet:
        host = fleet["desk"]
        host.env["PYTHONPATH"] = str(released)
        done = run(host, repo, ["DO: touch a", "DO: cp a b"], "--in-order", "--warm", "--check", CHECK, "--wait")
        assert (done.code, changed(repo, "main", "run/tasks/all")) == (0, ["a", "b"]), done
