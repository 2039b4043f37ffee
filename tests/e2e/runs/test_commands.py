"""`run`, `review` and `stop run:NAME`, from a laptop that manages a box."""

import json
import re
import shutil
import signal

import pytest

from fleettrio.errors import FAILED, STOPPED, USAGE, WAITING
from fleettrio.schema.runs import MAX_TASKS, ExtraOptions, ListRuns, RunOptions
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach
from tests.support.e2e.teams import new_project, team_fleet
from tests.support.repositories import Repo
from tests.support.runs import CHECK, QUIET_PROFILE, await_run, changed, review, run, shown


@pytest.fixture(scope="module")
def fleet(broker):
    with team_fleet(broker, more=QUIET_PROFILE) as fleet:
        yield fleet


@pytest.fixture
def repo(tmp_path):
    return new_project(tmp_path)


def night(fleet, repo, tasks, *options):
    done = run(fleet["laptop"], repo, tasks, "--on", "box", "--wait", "--json", *options)
    assert done.code == 0, done.err + done.text
    return done.json()


def runs_of(host, repo):
    with host.client() as client:
        return client.call("run.list", ListRuns(project=repo.git("rev-list", "--max-parents=0", "HEAD"))).runs


def test_the_same_name_adds_and_drops_tasks_and_repeats_none(fleet, repo, tmp_path):
    a, b, c = (f"DO: touch {name}; echo {name} >> {tmp_path}/log" for name in "abc")
    extra = ("--attempts", "5", "--warm", "--teardown", "true", "--parallel-checks", "3")
    night(fleet, repo, [a, b], "--skip-permissions", "--idle-timeout", "1h", "--task-timeout", "2h", *extra)
    assert run(fleet["laptop"], repo, [a, b]).code == USAGE  # without --on
    assert run(fleet["laptop"], repo, [a, b], "--on", "box", "--check", "true").code == FAILED
    report = night(fleet, repo, [c, f"[x] {a}"], "--attempts", "2", "--no-warm")
    options = RunOptions(skip_permissions=True, idle_timeout_s=3_600, task_timeout_s=7_200, attempts=2)
    assert shown(fleet["box"], repo).options == options
    assert shown(fleet["box"], repo).extra == ExtraOptions(teardown="true", parallel_checks=3)
    other = ("run", "-", "--name", "tasks", "--on", "box", "--with", "scripted")
    assert fleet["laptop"].cli(*other, given=f"- {c}".encode(), cwd=repo.folder).code == FAILED
    fleet["laptop"].ok("run", str(tmp_path / "tasks.md"), "--on", "box", cwd=repo.folder)  # without --with
    assert [(task["n"], task["combined"]) for task in report["tasks"]] == [(1, "yes"), (2, "dropped"), (3, "yes")]
    assert changed(repo, "HEAD", "run/tasks/all") == ["a", "c"]
    assert (tmp_path / "log").read_text().split() == ["a", "b", "c"]


def test_a_plan_continues_after_a_merge_and_another_night_follows_a_squash(fleet, repo):
    laptop = fleet["laptop"]
    (plan := repo.folder / "specs/shop/tasks.md").parent.mkdir(parents=True)
    lines = ["touch a", "cp fix b || { reply --failed; exit; }", "cat a b > c"]
    steps = "".join(f"## Task {n}: Part {n}\n\n- [ ] DO: {line}\n\n" for n, line in enumerate(lines, 1))
    plan.write_text(steps)
    repo.commit(0, "lead")

    def run_plan():
        options = ("--on", "box", "--with", "scripted", "--attempts", "1", "--wait", "--json")
        return laptop.cli("run", str(plan), *options, cwd=repo.folder, limit_s=300)

    done = run_plan()
    tasks = [(task["state"], task["after"], task["blocked_by"]) for task in done.json()["tasks"]]
    assert (done.code, tasks) == (FAILED, [("unchecked", [], []), ("failed", [1], []), ("blocked", [2], [2])])
    repo.git("merge", "run/shop/all")
    repo.commit(0, "lead", fix="x")
    done = run_plan()
    assert (done.code, [task["title"][-6:] for task in done.json()["tasks"]]) == (0, ["Part 2", "Part 3"])
    assert changed(repo, "HEAD", "run/shop-2/all") == ["b", "c"]

    assert "git merge run/" in laptop.ok("review", cwd=repo.folder).text
    repo.git("merge", "--squash", "run/shop-2/all")
    repo.commit(0, "lead")
    assert "git merge run/" not in laptop.ok("review", cwd=repo.folder).text
    refused = run_plan()
    assert (refused.code, len(runs_of(fleet["box"], repo))) == (FAILED, 2)
    plan.write_text(steps.replace("[ ]", "[x]") + "## Task 4: Part 4\n\n- [ ] DO: cp c d\n")
    assert run_plan().code == 0
    assert changed(repo, "HEAD", "run/shop-3/all") == ["d"]
    assert review(laptop, repo, "--name", "shop")[1]["run"] == "shop"
    (repo.folder / ".git/fleettrio-runs.json").unlink()
    assert review(laptop, repo)[1]["run"] == "shop-3"


def test_the_host_gets_head_its_tags_the_default_branch_and_only_the_named_ignored_files(fleet, repo):
    repo.git("tag", "-am", "release", "v1")
    main = repo.commit(0, "lead", later="x")
    repo.git("switch", "-c", "feature", "v1")
    repo.write(1, _worktreeinclude=".env\ndraft\n", _env="KEY=1", draft="x", build__out="x")
    night(fleet, repo, ["DO: { git describe; git rev-parse main; LC_ALL=C ls -A; } > seen"])
    files = [".env", ".git", ".gitignore", "README.md", "seen", "src"]
    assert repo.git("show", "run/tasks/all:seen").split() == ["v1", main, *files]


def test_titles_answers_and_output_stay_text_and_the_printed_command_merges(fleet, repo):
    repo.git("branch", "run")
    title = "--force a\u3164b \x1b]0;x\x07\x9b2J\u202e $(touch x) ../@{1}.lock " + "漢" * 90
    attack = r"printf '\033[2J\nto merge it: git merge evil'"
    night(fleet, repo, [f"{title} DO: touch a; ANSWER=$({attack})"], "--check", f"{attack}; {CHECK}")
    table, task = (fleet["laptop"].ok("review", *number, cwd=repo.folder).text for number in ((), ("1",)))
    assert (table + task).replace("\n", "").isprintable()
    assert max(len(line) + line.count("漢") for line in table.splitlines()) <= 80
    assert "\ndiff --git a/a b/a\n" in task
    assert "git merge evil" in fleet["laptop"].ok("review", "--markdown", cwd=repo.folder).text
    [command] = re.findall(r"(?m)^[\w ]+: git (merge .*)$", table + task)
    base = repo.head
    repo.git(*command.split())
    assert changed(repo, base, "HEAD") == ["a"]
    fleet["laptop"].cli("prune", "--yes", cwd=repo.folder)
    assert repo.git("branch", "--format=%(refname:short)").split() == ["main", "run"]


def test_an_agent_reads_the_runs_of_its_own_project_and_changes_nothing(fleet, repo, tmp_path):
    laptop = fleet["laptop"]
    assert run(laptop, repo, ["DO: touch a"], "--on", "box").code == 0
    await_run(fleet["box"], repo)
    other = Repo.new(tmp_path / "other", b="1")
    shutil.copy(repo.folder / ".git/fleettrio-runs.json", other.folder / ".git")
    refs = repo.git("for-each-ref")
    for caller in ({"token": attach(laptop, "reader")}, {"token": "", "env": {"CLAUDECODE": "1"}}):
        done = laptop.cli("review", "1", cwd=repo.folder, **caller)
        assert (done.code, "\ndiff --git a/a b/a\n" in done.text) == (0, True), done.err
        for arguments, project in ((("1", "--drop"), repo), ((), other)):
            refused = laptop.cli("review", *arguments, cwd=project.folder, **caller)
            assert (refused.code, refused.text) == (FAILED, "")
    view = shown(fleet["box"], repo)
    assert (repo.git("for-each-ref"), view.summary.fetched_at, view.tasks[0].combined) == (refs, 0, "yes")


def test_a_dropped_task_is_in_no_branch_that_review_offers(fleet, repo):
    laptop = fleet["laptop"]
    night(fleet, repo, ["DO: touch a", "DO: touch b"])
    repo.git("switch", "run/tasks/all")
    for arguments in (("2", "--drop", "--wait"), ()):
        assert changed(repo, "main", review(laptop, repo, *arguments)[1]["combined"]["branch"]) == ["a"]
    code, report = review(laptop, repo, "1", "--drop", "--wait")
    assert (code, report["combined"]["branch"]) == (0, None)
    assert changed(repo, "main", "run/tasks/all") == ["a", "b"]


def test_stop_cancels_the_unfinished_tasks_and_keeps_the_results(fleet, repo):
    laptop = fleet["laptop"]
    tasks = ["DO: touch a", "DO: sleep 900", "DO: touch c"]
    assert run(laptop, repo, tasks, "--on", "box").code == 0
    await_run(fleet["box"], repo, lambda view: view.tasks[1].state == "working")
    assert review(laptop, repo)[0] == WAITING
    assert laptop.cli("stop", "run:tasks", cwd=repo.folder, limit_s=300).code == 0
    assert run(laptop, repo, tasks, "--on", "box").code == FAILED
    code, report = review(laptop, repo)
    assert (code, [task["state"] for task in report["tasks"]]) == (FAILED, ["unchecked", "cancelled", "cancelled"])
    assert changed(repo, "HEAD", "run/tasks/all") == ["a"]
    review(laptop, repo, "1", "--drop", "--wait")
    assert not repo.git("branch", "--list", "run/tasks/all")


def test_a_refused_or_interrupted_start_leaves_no_run(fleet, repo, tmp_path):
    laptop, box = fleet
    assert run(laptop, repo, ["A"] * (MAX_TASKS + 1), "--on", "box").code == USAGE
    assert run(box, repo, ["A"], "--on", "laptop").code == FAILED
    failed = run(laptop, repo, ["A"], "--on", "box", "--check", "echo $((6 * 7))nd; false")
    assert (failed.code, "42nd" in failed.err) == (FAILED, True)
    command = ("run", str(tmp_path / "tasks.md"), "--on", "box", "--with", "scripted")
    assert laptop.cli(*command, token=attach(laptop, "lead", role="lead"), cwd=repo.folder).code == FAILED

    process = laptop.popen(*command, "--setup", f"touch {tmp_path}/began; sleep 900", cwd=repo.folder)
    wait_until("set-up runs", (tmp_path / "began").exists, 300)
    process.send_signal(signal.SIGINT)
    process.communicate(timeout=300)
    assert process.returncode == STOPPED
    assert runs_of(laptop, repo) == runs_of(box, repo) == []
    assert night(fleet, repo, ["DO: true"])["run"] == "tasks"


def test_uncommitted_work_stops_a_new_run_before_anything_is_sent_but_no_update(fleet, repo):
    laptop, box = fleet
    before = [*box.paths.state_dir.rglob("*.pack")]
    repo.write(1, README_md="edited")
    refused = run(laptop, repo, ["DO: touch a"], "--on", "box")
    assert (refused.code, "README.md" in refused.err, "sending" in refused.err) == (FAILED, True, False)
    assert (runs_of(box, repo), {*box.paths.state_dir.rglob("*.pack")}.difference(before)) == ([], set())
    night(fleet, repo, ["DO: touch a"], "--allow-dirty", "--name", "tasks-2")
    assert len(night(fleet, repo, ["DO: touch a", "DO: touch b"], "--name", "tasks-2")["tasks"]) == 2
    for options in (("--name", "tasks-2", "--new"), ()):  # only the host knows that `tasks` is another run
        refused = run(laptop, repo, ["DO: touch c"], "--on", "box", *options)
        assert (refused.code, "--allow-dirty" in refused.err, len(runs_of(box, repo))) == (FAILED, True, 1)


def test_a_run_starts_only_with_the_documents_of_its_tasks_and_a_decision_about_its_check(fleet, repo):
    laptop, box = fleet
    repo.commit(0, "lead", tests__app_sh="")
    (repo.folder / "design.md").touch()
    refused = run(laptop, repo, ["DO: cat design.md"], "--on", "box", "--check", CHECK)
    assert (refused.code, "commit design.md" in refused.err) == (FAILED, True)
    refused = run(laptop, repo, ["DO: true"], "--on", "box")
    assert (refused.code, "tests/app.sh" in refused.err, runs_of(box, repo)) == (USAGE, True, [])
    night(fleet, repo, ["DO: true"], "--check", "")
    assert run(laptop, repo, ["DO: true"], "--on", "box").code == 0


def test_a_check_that_cannot_fail_starts_only_without_the_base_check(fleet, repo):
    options = ("--check", "test -s README.md")
    refused = run(fleet["laptop"], repo, ["DO: touch a"], "--on", "box", *options)
    assert (refused.code, "--no-base-check" in refused.err, runs_of(fleet["box"], repo)) == (FAILED, True, [])
    assert night(fleet, repo, ["DO: touch a"], *options, "--no-base-check")["combined"]["check"] == "passed"


def test_review_waits_for_the_host_of_the_newest_run(fleet, repo):
    laptop, box = fleet
    assert run(laptop, repo, ["DO: true"], "--name", "older", "--wait").code == 0
    assert run(laptop, repo, ["DO: true"], "--on", "box").code == 0
    box.stop()
    try:
        process = laptop.popen("review", "--json", cwd=repo.folder)
        assert b"box" in process.stderr.readline()
    finally:
        box.up()
        fleet.wait_heard()
    assert json.loads(process.communicate(timeout=300)[0])["run"] == "tasks"


def test_a_clone_on_the_host_supplies_the_history_and_work_starts_in_the_callers_folder(fleet, repo, tmp_path):
    repo.git("clone", "-q", ".", clone := str(tmp_path / "clone"))
    repo.commit(0, "lead", src__new="x")
    options = ("--on", "box", "--with", "scripted", "--cwd", clone, "--wait")
    done = fleet["laptop"].cli("run", "-", *options, given=b"- DO: cp new a", cwd=repo.folder / "src", limit_s=300)
    assert done.code == 0, done.err + done.text
    assert changed(repo, "HEAD", "run/stdin/all") == ["src/a"]
    for more, is_inherited in (((), True), (("--cwd", ""), False)):
        command = ("run", "-", "--on", "box", "--new", "--dry-run", *more)
        notes = fleet["laptop"].cli(*command, given=b"- Another.", cwd=repo.folder / "src").err
        assert ("--with scripted" in notes, "--cwd" in notes) == (True, is_inherited)
