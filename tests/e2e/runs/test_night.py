"""A night with scripted agents, and the follow-ups of the morning."""

import shutil
import subprocess

import pytest

from fleettrio._util.processes import is_running
from fleettrio.daemon.methods.runs.runners import KEEP_MS
from fleettrio.errors import FAILED
from fleettrio.runs.host.store import RunStore, run_folders
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.teams import grant, new_project
from tests.support.runs import CHECK, PROFILE, QUIET_PROFILE, await_run, changed, profile, review, run, shown


@pytest.fixture
def fleet(broker):
    with Fleet(broker, "laptop", "box", more=QUIET_PROFILE) as fleet:
        grant(fleet, "laptop", "manage:box")
        yield fleet


@pytest.fixture(scope="module")
def box():
    with Fleet(None, "box", more=PROFILE + profile("faulty", FAULTY="1")) as fleet:
        yield fleet["box"]


def outcomes(report):
    return [(task["state"], task["combined"]) for task in report["tasks"]]


def test_a_night_without_the_laptop_ends_with_checked_code(fleet, tmp_path):
    laptop = fleet["laptop"]
    box = fleet["box"]
    repo = new_project(tmp_path)
    (repo.folder / ".worktreeinclude").write_text(".env\n")
    (repo.folder / ".env").write_text("SECRET=1\n")
    base = repo.commit(-40, "lead")
    cases = [
        (f"until test -e {tmp_path}/go; do sleep 0.5; done; touch a", "passed", "yes", ["a"]),
        ("git switch -qc mine; touch b; git add b; git commit -qm b", "passed", "yes", ["b"]),
        ("touch broken c FIX: rm broken", "passed", "yes", ["c"]),
        ("touch broken d", "check-failed", None, ["broken", "d"]),
        (f"mkdir {tmp_path}/died && touch half && kill -9 $$; touch e", "passed", "yes", ["e"]),
        (f"setsid sleep 900 >/dev/null 2>&1 & echo $! > {tmp_path}/server; touch f", "passed", "yes", ["f"]),
        ("echo x > shared", "passed", "yes", ["shared"]),
        ("echo y > shared", "passed", "conflict", ["shared"]),
        ("touch left", "passed", "yes", ["left"]),
        ("touch right", "passed", "breaks-check", ["right"]),
        ("touch stashed; git stash -u", "failed", None, None),
        ("git stash pop; git merge mine", "no-change", None, None),
        ("touch needs-helper build/helper", "check-failed", None, ["needs-helper"]),
        ("echo z > shared MERGE: grep -x '[xz]' shared | sort -o shared", "passed", "yes", ["shared"]),
    ]
    tasks = [f"Task {n}. DO: echo {n} >> {tmp_path}/ran; {case[0]}" for n, case in enumerate(cases, 1)]
    check = f"test -e .env -a -d build && {CHECK} && test ! -e needs-helper -o -e build/helper"
    started = run(
        laptop, repo, tasks, "--on", "box", "--setup", "mkdir -p build", "--check", check, agents="scripted:2"
    )
    assert started.code == 0, started.err
    laptop.stop()
    await_run(box, repo, lambda view: view.tasks[2].state == "passed")
    box.kill()
    box.up()
    (tmp_path / "go").touch()
    await_run(box, repo)
    laptop.up()

    code, report = review(laptop, repo)
    assert (code, report["finished"], report["combined"]["check"]) == (FAILED, True, "passed")
    assert outcomes(report) == [case[1:3] for case in cases]
    assert [task["n"] for task in report["tasks"] if task["settled"]] == [len(cases)]
    changes = [task["branch"] and changed(repo, base, task["branch"]) for task in report["tasks"]]
    assert changes == [case[3] for case in cases]
    assert sorted(map(int, (tmp_path / "ran").read_text().split())) == sorted([5, *range(1, len(cases) + 1)])
    assert [changed(repo, base, ref) for ref in report["tasks"][4]["kept"]] == [["half"]]
    assert report["tasks"][10]["reason"] == "unclean"
    assert "stashed" in repo.git("log", "--format=", "--name-only", *report["tasks"][10]["kept"]).split()
    assert not is_running(int((tmp_path / "server").read_text()))
    assert not [*box.paths.runs_dir.glob("*/checkouts/*")]
    wait_until("its agents have gone", lambda: {agent.name for agent in box.status().fleet.agents} == {"human"})
    repo.git("merge", "run/tasks/all")
    assert changed(repo, base, "main") == ["a", "b", "c", "e", "f", "left", "shared"]
    assert repo.git("show", "main:shared") == "x\nz"
    subprocess.run(["sh", "-c", CHECK], cwd=repo.folder, check=True)


def test_a_follow_up_settles_a_conflict_and_brings_no_dropped_work_back(box, tmp_path):
    repo = new_project(tmp_path)
    tasks = ["DO: echo x > shared", "DO: echo y > shared", "DO: touch broken c"]
    run(box, repo, tasks, "--check", CHECK, "--no-settle", "--wait")
    box.cli("review", "2", "--again", "DO: grep -x '[xy]' shared | sort -o shared", cwd=repo.folder)
    box.cli("review", "3", "--again", "DO: rm broken", cwd=repo.folder)
    code, report = review(box, repo, "--wait")
    assert (code, outcomes(report)) == (0, [("passed", "yes")] * 3)
    assert repo.git("show", "run/tasks/all:shared") == "x\ny"

    box.cli("review", "1", "--drop", cwd=repo.folder)
    code, report = review(box, repo, "--wait")
    assert [task["combined"] for task in report["tasks"]] == ["dropped", "conflict", "yes"]
    assert (code, changed(repo, "main", "run/tasks/all")) == (FAILED, ["c"])


@pytest.mark.parametrize(
    ("limit", "line"), [("idle-timeout", "sleep 900"), ("task-timeout", "while sleep 1; do echo .; done")]
)
def test_an_attempt_that_does_not_end_fails(box, tmp_path, limit, line):
    repo = new_project(tmp_path)
    run(box, repo, [f"DO: {line}"], f"--{limit}", "2s", "--attempts", "1")
    code, report = review(box, repo, "--wait")
    assert (code, outcomes(report), report["tasks"][0]["reason"]) == (FAILED, [("failed", None)], limit)


def test_stop_cancels_what_is_unfinished_and_keeps_all_work(box, tmp_path):
    repo = new_project(tmp_path)
    run(box, repo, ["DO: touch a", f"DO: touch half {tmp_path}/began; sleep 900", "DO: touch c"])
    await_run(box, repo, lambda _: (tmp_path / "began").exists())
    runner = f"run-{shown(box, repo).summary.id[:8]}"
    for command in (("stop",), ("detach", "--forget"), ("token", "create", "--name")):
        assert box.cli(*command, runner).code == FAILED
    box.ok("stop", "run:tasks", cwd=repo.folder)
    _, report = review(box, repo, "--wait")
    assert outcomes(report) == [("unchecked", "yes"), ("cancelled", None), ("cancelled", None)]
    assert [changed(repo, "main", ref) for ref in report["tasks"][1]["kept"]] == [["half"]]


def test_a_profile_that_always_fails_costs_no_task(box, tmp_path):
    repo = new_project(tmp_path)
    tasks = [f'DO: test -z "$FAULTY" || exit 1; touch {name}' for name in "abc"]
    assert run(box, repo, tasks, "--wait", agents="faulty,scripted").code == 0
    assert changed(repo, "main", "run/tasks/all") == ["a", "b", "c"]


def test_a_restricted_host_needs_a_profile_for_runs_and_keeps_a_run_until_it_is_merged_and_was_fetched_long_ago(
    tmp_path,
):
    repo = new_project(tmp_path)
    settings = "[clients]\nbuiltin_profiles = false\n" + PROFILE + profile("open") + "runs = true\n"
    with Fleet(None, "box", more=settings) as fleet:
        box = fleet["box"]
        assert (run(box, repo, ["DO: touch a"]).code, run_folders(box.paths.runs_dir)) == (FAILED, [])
        assert run(box, repo, ["DO: touch a"], "--wait", agents="open").code == 0
        [folder] = run_folders(box.paths.runs_dir)
        repo.git("merge", "run/tasks/all")
        assert run(box, repo, ["DO: touch b"], "--wait", agents="open").code == 0
        box.stop()
        [unmerged] = set(run_folders(box.paths.runs_dir)) - {folder}
        unfetched = shutil.copytree(folder, folder.with_name("unfetched"))
        for each in (folder, unmerged):
            with RunStore(each).editing_run() as old:
                old.fetched_at -= KEEP_MS
        with RunStore(unfetched).editing_run() as other:
            other.id = unfetched.name
            other.created_at += 1  # so it is looked at before the merged run, like the unmerged one
            other.since = 1
            other.fetched_at = 0
        box.up()
        wait_until("the merged run has expired", lambda: not folder.exists())
        assert set(run_folders(box.paths.runs_dir)) == {unfetched, unmerged}


def test_a_check_ends_with_its_daemon_and_is_torn_down_at_the_next_start(tmp_path):
    repo = new_project(tmp_path)
    check = f"! test -e a || test -e {tmp_path}/go || {{ echo $$ >> {tmp_path}/checks; sleep 900; }}; {CHECK}"
    options = ("--setup", f"mkdir {tmp_path}/container", "--check", check, "--teardown", f"rmdir {tmp_path}/container")
    with Fleet(None, "box", more=PROFILE) as fleet:
        box = fleet["box"]
        run(box, repo, ["DO: touch a"], *options, agents="scripted:2")
        [pid] = wait_until("it checks", lambda: (file := tmp_path / "checks").exists() and file.read_text().split())
        box.stop()
        wait_until("the check has ended", lambda: not is_running(int(pid)))
        (tmp_path / "go").touch()
        box.up()
        code, report = review(box, repo, "--wait")
    assert (code, report["tasks"][0]["notes"], (tmp_path / "checks").read_text().split()) == (0, [], [pid])
