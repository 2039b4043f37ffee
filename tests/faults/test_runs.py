"""Whatever happens to a runner or its disk, no task runs again, no work is lost, and `passed` is true."""

import contextlib
import os
import random
import subprocess
import typing
from pathlib import Path

import pytest

from fleettrio.runs.model.records import Step
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import clean_environment
from tests.support.e2e.teams import new_project
from tests.support.runs import CHECK, PROFILE, await_run, changed, review, run

SEEDS = range(int(os.environ.get("FLEETTRIO_FAULT_ROUNDS", "1")))
CASES = [
    ("touch a; git add a; git commit -qm a; touch b", "passed", ["a", "b"]),
    ("touch broken c FIX: rm broken", "passed", ["c"]),
    ("touch half; kill -9 $$", "failed", ["half"]),
]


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
    path = f"{Path(__file__).with_name('runner_crashes')}:{clean_environment().get('PYTHONPATH', '')}"
    env = {"PYTHONPATH": path, "CRASHES": str(crashes), "CRASH_SEED": str(seed)}
    with Fleet(None, "box", more=PROFILE, env=env) as fleet:
        check_results(fleet["box"], start(fleet["box"], tmp_path, cases), tmp_path, cases)
    reached = {tuple(file.name.split("-")[:2]) for file in crashes.iterdir()}
    steps = (*typing.get_args(Step), "starting", "running", "finished")
    assert reached >= {(side, step) for side in ("before", "after") for step in steps}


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
