"""The working tree finishes the runs that a release has begun, and reads those in its backups."""

import json
import os
import shutil
import signal

import pytest

from fleettrio import __version__
from fleettrio.errors import FAILED
from fleettrio.runs.host.store import stored_runs
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import LATEST, each_of, restart_with, since, version_of
from tests.support.e2e.machines import machine
from tests.support.e2e.teams import new_project
from tests.support.runs import CHECK, PROFILE, VERIFIED, VERIFIER, await_run, changed, review, run, shown


def states(report):
    return [task["state"] for task in report["tasks"]]


@pytest.mark.parametrize(
    ("released", "upgrade"),
    [
        pytest.param("0.5", "restart", marks=pytest.mark.release),
        ("0.5", "power cut"),
        pytest.param("0.6", "restart", marks=pytest.mark.release),  # CI restarts the unfinished plan below
        pytest.param("0.6", "power cut", marks=pytest.mark.release),
        pytest.param(LATEST, "restart", marks=pytest.mark.release),
        (LATEST, "power cut"),
    ],
    indirect=["released"],
)
def test_unfinished_run_continues_after_an_upgrade(released, current, tmp_path, upgrade):
    is_power_cut = upgrade == "power cut"
    repo = new_project(tmp_path)
    agent = tmp_path / "agent"
    held = f"touch half; echo $$ > {agent}; until test -e {tmp_path}/go; do sleep 0.2; done; mv half c"
    lines = ["touch a", "touch broken b", held, "touch d"]
    tasks = [f"DO: echo {number} >> {tmp_path}/ran; {line}" for number, line in enumerate(lines, 1)]
    with Fleet(None, "desk", more=PROFILE, env={"PYTHONPATH": str(released)}) as fleet:
        host = fleet["desk"]
        assert host.status().version == version_of(released)
        try:
            started = run(host, repo, tasks, "--check", CHECK)
            assert started.code == 0, started.err
            pid = int(wait_until("the third task is under way", lambda: agent.exists() and agent.read_text(), 300))
            _, stored = review(host, repo)
            assert (stored["finished"], states(stored)) == (False, ["passed", "check-failed", "working", "queued"])
            passed = repo.git("rev-parse", stored["tasks"][0]["branch"])

            if is_power_cut:
                host.kill()
                os.kill(pid, signal.SIGKILL)
            else:
                host.stop()
            host.env["PYTHONPATH"] = str(current)
            host.up()
            assert host.status().version == __version__
        finally:
            (tmp_path / "go").touch()

        code, report = review(host, repo, "--wait")
        assert (code, states(report)) == (FAILED, ["passed", "check-failed", "passed", "passed"])
        assert repo.git("rev-parse", report["tasks"][0]["branch"]) == passed
        assert sorted((tmp_path / "ran").read_text().split()) == list("12334" if is_power_cut else "1234")
        assert [changed(repo, "main", ref) for ref in report["tasks"][2]["kept"]] == [["half"]] * is_power_cut
        assert changed(repo, "main", "run/tasks/all") == ["a", "c", "d"]

        host.cli("review", "2", "--again", "DO: rm broken", cwd=repo.folder)
        code, report = review(host, repo, "--wait")
        assert (code, report["combined"]["check"]) == (0, "passed")
        assert changed(repo, "main", "run/tasks/all") == ["a", "b", "c", "d"]


@since("0.6")
def test_unfinished_plan_keeps_its_order_and_options(released, current, tmp_path):
    repo = new_project(tmp_path)
    held = f"touch {tmp_path}/began; until test -e {tmp_path}/go; do sleep 0.2; done"
    steps = ["touch a", f"{held}; cp a b", "cp b c"]
    plan = tmp_path / "plan.md"
    plan.write_text("".join(f"## Task {n}: Step {n}\n\n- [ ] DO: {step}\n\n" for n, step in enumerate(steps, 1)))
    with Fleet(None, "desk", more=PROFILE, env={"PYTHONPATH": str(released)}) as fleet:
        host = fleet["desk"]
        options = ("--check", CHECK, "--teardown", "true", "--attempts", "3")
        try:
            host.ok("run", str(plan), "--with", "scripted", *options, cwd=repo.folder)
            wait_until("the second step is under way", (tmp_path / "began").exists, 300)
            stored = shown(host, repo)
            restart_with(host, current)
            assert host.ok("run", str(plan), "--json", cwd=repo.folder).json()["added"] == []
        finally:
            (tmp_path / "go").touch()

        code, report = review(host, repo, "--wait")
        assert (code, [task["after"] for task in report["tasks"]]) == (0, [[], [1], [2]])
        assert report["tasks"][0]["commit"] == stored.tasks[0].commit
        assert changed(repo, "main", report["combined"]["branch"]) == ["a", "b", "c"]
        view = shown(host, repo)
        assert (view.summary.id, view.options, view.extra) == (stored.summary.id, stored.options, stored.extra)


@since("0.7")
def test_a_settlement_a_repair_and_a_follow_up_that_are_at_work_outlast_an_upgrade(released, current, tmp_path):
    def held(name):
        return f"touch {tmp_path}/in-{name}; until test -e {tmp_path}/go; do sleep 0.2; done"

    settled, repaired, followed = (new_project(tmp_path / name) for name in "abc")
    repaired.commit(0, "lead", tests__app_sh="grep -qx v1 src/app.py\n")
    rivals = ["DO: echo x > s", f"DO: echo y > s MERGE: {held('settlement')}; grep -x '[xy]' s | sort -o s"]
    flawed = (
        f"ONCE: {tmp_path}/once DO: touch a; if test -e tests/test_fixed.sh; then {held('repair')}; touch fixed; fi"
    )
    with Fleet(None, "desk", more=PROFILE + VERIFIER, env={"PYTHONPATH": str(released)}) as fleet:
        host = fleet["desk"]
        try:
            assert run(host, settled, rivals).code == run(host, repaired, [flawed], *VERIFIED).code == 0
            assert run(host, followed, ["DO: touch a"], "--attempts", "1", "--wait").code == 0
            host.cli("review", "1", "--again", f"DO: {held('follow-up')}; reply --failed; exit", cwd=followed.folder)
            wait_until("all three are under way", lambda: len([*tmp_path.glob("in-*")]) == 3, 300)
            restart_with(host, current)
        finally:
            (tmp_path / "go").touch()

        code, report = review(host, settled, "--wait")
        assert (code, report["tasks"][1]["settled"], settled.git("show", "run/tasks/all:s")) == (0, True, "x\ny")
        code, report = review(host, repaired, "--wait")
        assert (code, report["tasks"][0]["verified"]) == (0, "repaired")
        assert changed(repaired, "main", "run/tasks/all") == ["a", "fixed", "tests/test_fixed.sh"]
        code, report = review(host, followed, "--wait")
        assert (code, report["tasks"][0]["decision"]) == (FAILED, "unfinished")
        assert changed(followed, "main", "run/tasks/all") == ["a"]


@since("0.6", all_in_ci=False)
def test_the_next_night_goes_on_from_released_runs_even_if_one_was_pruned(released, current, tmp_path):
    repo = new_project(tmp_path)
    tasks = ["DO: touch a", "DO: touch b", "DO: touch c"]
    with Fleet(None, "desk", more=PROFILE, env={"PYTHONPATH": str(released)}) as fleet:
        host = fleet["desk"]
        for count, name in ((1, "tasks"), (2, "tasks-2")):
            assert run(host, repo, tasks[:count], "--check", CHECK, "--wait").code == 0
            repo.git("merge", f"run/{name}/all")
        first = min(stored_runs(host.paths.runs_dir), key=lambda each: each.created_at)
        shutil.rmtree(host.paths.runs_dir / first.id)
        restart_with(host, current)
        report = run(host, repo, tasks, "--wait", "--json").json()
        assert ([task["title"] for task in report["tasks"]], report["combined"]["check"]) == (tasks[2:], "passed")


@each_of("0.5", pytest.param("0.6", marks=pytest.mark.release))  # test_finished_run.py has the later releases
def test_finished_run_in_a_released_backup_is_whole(released, tmp_path):
    repo = new_project(tmp_path)
    with Fleet(None, "desk", more=PROFILE, env={"PYTHONPATH": str(released)}) as fleet, machine("desk") as new:
        old = fleet["desk"]
        assert run(old, repo, ["DO: touch a"], "--check", CHECK).code == 0
        await_run(old, repo)
        old.ok("backup", str(tmp_path / "backup.db"))
        old.stop()
        new.ok("restore", str(tmp_path / "backup.db"))
        new.ok("up")
        code, report = review(new, repo, "1")
        assert (code, [answer.strip() for answer in report["answers"]]) == (0, ["Done. All tests pass."])
        assert changed(repo, "main", "run/tasks/all") == ["a"]


STEPS = "## Task 1: A DONE\n\nDO: true\n\n## Task 2: B\n\n{}\n\n- [ ] DO: true\n"
FAILING = "DO: reply --failed; exit"
READ_OTHERWISE = {
    "0.6": {
        "notes.md": ("## Now\n- [ ] DO: true\n## Notes\n- DO: :\n", None),
        "marks.md": (STEPS.format("") + "## Checklist\n\n- [ ] DO: true\n", None),
        "bullets.md": ("## Now\n- DO: true\n## Later\n- DO: :\n", "--as-list"),
        "quoted.md": (STEPS.format("<pre>\n## Task 9\n</pre>"), "--new"),
    },
    "0.7": {
        "parent.csv": ("Title,State,Parent\nExport,New,\nDO: true,New,Export\n", None),
        "records.yaml": ("tasks:\n  - name: Table\n    done: true\n  - name: Page\n    done: false\n", "--new"),
        "numbers.md": (f"1. DO: true\n2. {FAILING}\n", "--as-list"),
        "prose.md": ("## Phase 1\n- [ ] DO: true\n## Phase 2\n- [ ] DO: :\n## Phase 3\nDO: true", "--new"),
    },
}
"""For each release, the files that it read otherwise, each with the remedy if its run cannot keep its tasks."""


@each_of(pytest.param("0.6", marks=pytest.mark.release), "0.7")
def test_the_same_file_keeps_the_tasks_of_a_stored_run_or_is_refused(released, current, tmp_path):
    files = READ_OTHERWISE[version_of(released).removesuffix(".0")]
    repo = new_project(tmp_path)
    with Fleet(None, "desk", more=PROFILE, env={"PYTHONPATH": str(released)}) as fleet:
        host = fleet["desk"]

        def give(name, *options):
            return host.cli("run", str(tmp_path / name), "--with", "scripted", "--json", *options, cwd=repo.folder)

        def tasks_of(done):
            return [(task["title"], task["after"]) for task in json.loads(done.out)["tasks"]]

        stored = {}
        for name, (text, _) in files.items():
            (tmp_path / name).write_text(text)
            # A task takes a new order only while it is not at work.
            stored[name] = tasks_of(give(name, *(("--wait", "--attempts", "1") if FAILING in text else ())))
        restart_with(host, current)
        for name, (_, remedy) in files.items():
            done = give(name)
            if remedy:
                assert (done.code, remedy in done.err.rpartition("hint:")[2]) == (FAILED, True), done
            if remedy == "--as-list":
                done = give(name, remedy)
            if remedy != "--new":
                assert (tasks_of(done), json.loads(done.out)["dropped"]) == (stored[name], []), done
