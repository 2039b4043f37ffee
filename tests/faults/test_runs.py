"""Whatever happens to a runner or its disk, no task runs again, no work is lost, and `passed` is true."""

import contextlib
import os
import random
import subprocess
import time
import typing

import pytest

from fleettrio.runs.host.store import stored_runs
from fleettrio.runs.model.records import Step
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import clean_environment
from fleettrio.testing.waiting import wait_until
from tests.support import shop_nights as shop
from tests.support.e2e.teams import new_project
from tests.support.plugins.forks import RUNNER_CRASHES
from tests.support.repositories import Repo
from tests.support.run_repository import sh
from tests.support.runs import CHECK, PROFILE, await_run, changed, review, run

SEEDS = range(int(os.environ.get("FLEETTRIO_FAULT_ROUNDS", "1")))
CASES = [
    ("touch a; git add a; git commit -qm a; touch b", "passed", ["a", "b"]),
    ("touch broken c FIX: rm broken", "passed", ["c"]),
    ("touch half; kill -9 $$", "failed", ["half"]),
]


def crashing(folder, seed):
    path = f"{RUNNER_CRASHES}:{clean_environment().get('PYTHONPATH', '')}"
    return {"PYTHONPATH": path, "CRASHES": str(folder), "CRASH_SEED": str(seed)}


def start(host, folder, cases, *, before_answer=":", in_command=":"):
    repo = new_project(folder)
    tasks = [
        f"DO: echo {n} >> {folder}/ran; {line}; {before_answer} FIX: {fix}"
        for n, (line, _, fix) in enumerate(case[0].partition(" FIX: ") for case in cases)
    ]
    check = f"{in_command} && {CHECK} && git rev-parse HEAD >> {folder}/checked"
    started = run(
        host,
        repo,
        [task.removesuffix(" FIX: ") for task in tasks],
        "--setup",
        in_command,
        "--check",
        check,
        "--attempts",
        "1",
    )
    assert started.code == 0, started.err
    return repo


def check_results(host, repo, folder, cases):
    await_run(host, repo)
    _, report = review(host, repo)
    checked = (folder / "checked").read_text().split()
    assert (folder / "ran").read_text().split() == [str(n) for n in range(len(cases))]
    for task, (_, state, files) in zip(report["tasks"], cases, strict=True):
        assert (task["state"], task["attempts"]) == (state, 1)
        assert [changed(repo, "main", ref) for ref in filter(None, (task["branch"], *task["kept"]))] == [files]
        assert (task["commit"] in checked) == (state == "passed")
    assert report["combined"]["commit"] in checked
    assert changed(repo, "main", "run/tasks/all") == ["a", "b", "c"]


@pytest.mark.parametrize("seed", SEEDS)
def test_the_runner_is_killed_at_every_step(tmp_path, seed):
    cases = random.Random(seed).sample(CASES, len(CASES))
    (crashes := tmp_path / "crashes").mkdir()
    with Fleet(None, "box", more=PROFILE, env=crashing(crashes, seed)) as fleet:
        check_results(fleet["box"], start(fleet["box"], tmp_path, cases), tmp_path, cases)
    reached = {tuple(file.name.split("-")[:2]) for file in crashes.iterdir()}
    steps = (*typing.get_args(Step), "starting", "running", "finished")
    assert reached >= {(side, step) for side in ("before", "after") for step in steps}


def test_the_daemon_is_killed_at_every_step_of_a_verification(tmp_path):
    """Three of twelve steps have gaps. The second verifier's repair fails."""
    repo = Repo.new(tmp_path / "shop", README_md="shop")
    sh(repo.folder, shop.BASE)
    repo.commit(-50, "lead")
    (crashes := tmp_path / "crashes").mkdir()
    flaws = {2: "omitted", 5: "stub", 11: "uncalled"}
    tasks = [f"Print {n}." for n in range(1, 13)]
    profile = shop.profile(flaws, hopeless=11, log=tmp_path / "turns")
    with Fleet(None, "box", more=profile, env=crashing(crashes, 0) | {"CRASHES_FROM": "1001"}) as fleet:
        box = fleet["box"]
        started = run(box, repo, tasks, "--in-order", "--check", shop.CHECK, "--verify", "shop", agents="shop")
        assert started.code == 0, started.err

        def has_finished():
            if not box.is_up:
                box.kill()
                box.begin()
            time.sleep(0.1)
            return stored_runs(box.paths.runs_dir)[0].is_over and box.is_up

        wait_until("the run has finished", has_finished, 900)
        box.kill()
        box.up()
        code, report = review(box, repo)
    verdicts = {task["n"]: task["verified"] for task in report["tasks"]}
    assert (code, verdicts) == (3, dict.fromkeys(range(1, 13), "done") | {2: "repaired", 5: "repaired", 11: "gap"})
    assert changed(repo, "run/tasks/all", "run/tasks/gap-11") == sorted(
        ("lib/2.sh", "lib/5.sh", *(f"tests/test_gap_{n}.sh" for n in flaws))
    )
    assert (tmp_path / "turns").read_text().split().count("Print") == 12
    reached = {tuple(file.name.split("-")[:3]) for file in crashes.iterdir()}
    steps = ("none", *typing.get_args(Step))
    assert reached >= {(side, step, n) for side in ("before", "after") for step in steps for n in ("1001", "1002")}


@contextlib.contextmanager
def small_disk(folder):
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=32m,mode=0700", "tmpfs", folder], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)


def has_met_the_full_disk(task):
    return task.state in ("working", "checking") and task.reason == "disk-full"


@pytest.mark.needs_root
@pytest.mark.parametrize("seed", SEEDS)
def test_the_disk_fills_up(tmp_path, seed):
    """It does so before an answer, and in the set-ups and checks that the seed selects, which then fail."""
    chance = random.Random(seed)
    cases = chance.sample(CASES, len(CASES))
    with Fleet(None, "box", more=PROFILE) as fleet, small_disk(fleet["box"].paths.runs_dir):
        box = fleet["box"]
        filler = box.paths.runs_dir / "filler"
        fill = f"cat /dev/zero > {filler}"
        chosen = "|".join(map(str, chance.sample(range(4, 15), 3)))
        in_command = f"echo >> {tmp_path}/count; case $(wc -l < {tmp_path}/count) in {chosen}) {fill};; esac"
        repo = start(box, tmp_path, cases, before_answer=fill, in_command=in_command)
        for _ in range(5):
            await_run(box, repo, lambda view: (view.summary.state, view.summary.reason) == ("stalled", "disk-full"))
            await_run(box, repo, lambda view: any(map(has_met_the_full_disk, view.tasks)))
            filler.unlink()
        check_results(box, repo, tmp_path, cases)
