"""Stored runs under "needs you" and in notifications, `prune`, `erase` and `review`. The daemons run in-process."""

import errno
import re
import shlex
from unittest import mock

import msgspec
import pytest
import trio

from fleettrio._util.processes import is_running
from fleettrio.cli.runs import starting
from fleettrio.daemon.agents.launch.profiles import Profiles
from fleettrio.daemon.methods.attention import methods
from fleettrio.daemon.methods.runs import runners
from fleettrio.daemon.methods.runs.idle_sleep import kept_awake
from fleettrio.deploy.services import logout
from fleettrio.deploy.services.systemd import Systemd
from fleettrio.errors import FAILED, NO_BROKER, USAGE
from fleettrio.git.projects.packs import opened
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore, run_folders
from fleettrio.runs.laptop.finding import KnownRun, remember
from fleettrio.runs.model.records import Attempt, Evidence, Task
from fleettrio.schema.runs import Changes, StartedRun
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.attention import NOTIFYING, items, manage, notified, wait_item
from tests.support.e2e.calls import attach, call, send, take
from tests.support.e2e.teams import new_project
from tests.support.in_process import InProcessFleet, shared_process
from tests.support.repositories import Repo
from tests.support.runs import review
from tests.support.stored_runs import stored_run

SECRET = "hunter2"


@pytest.fixture
def fleet(monkeypatch):
    monkeypatch.setattr(methods, "OVERVIEW_S", 10.0)  # or a slow box would be listed as silent
    monkeypatch.setattr(methods, "POLL_S", 0.3)
    monkeypatch.setattr(methods, "IDLE_POLL_S", 0.3)
    with shared_process(), InProcessFleet("laptop", "box", more=NOTIFYING) as fleet:
        manage(fleet, "laptop", "box")
        yield fleet


@pytest.fixture
def alone():
    with shared_process(), InProcessFleet("desk", standalone=True) as fleet:
        yield fleet["desk"]


@pytest.fixture
def repo(tmp_path):
    return new_project(tmp_path)


async def idle_runner(*_):
    await trio.sleep_forever()


def await_notified(host, name):
    """Wait for a notification of this run, and return the event and the run of all so far."""

    def told():
        return [(line.split()[0], line.split()[-1]) for line in notified(host, "") if "fleettrio review" in line]

    wait_until(f"{host.name} is told of {name}", lambda: name in (run for _, run in told()))
    return told()


def test_finished_run_is_notified_once_and_listed_until_it_is_fetched(fleet, repo):
    laptop, box = fleet
    laptop.stop()
    stored_run(box.paths, repo)
    assert await_notified(box, "tasks") == [("reply", "tasks")]
    laptop.up()
    item = wait_item(laptop, "run")
    assert (item.state, item.reason, item.count) == ("finished", "", 1)
    stored_run(box.paths, repo, "refused", name="bad")
    assert await_notified(laptop, "bad@box") == [("reply", "tasks@box"), ("failed", "bad@box")]
    laptop.stop()
    laptop.up()
    stored_run(box.paths, repo, name="last")
    assert await_notified(laptop, "last@box").count(("reply", "tasks@box")) == 1
    laptop.ok(*shlex.split(item.command)[1:], cwd=repo.folder)
    assert [item.target for item in items(laptop, "run")] == ["bad", "last"]


def test_unfinished_run_is_an_item_only_while_it_has_stalled(fleet, repo):
    laptop, box = fleet
    store = stored_run(box.paths, repo, "running")
    assert (items(laptop, "run"), laptop.ok().out.count(b"run tasks@box")) == ([], 1)
    with store.editing_run() as run:
        run.enter("stalled", "login", SECRET)
    assert await_notified(laptop, "tasks@box") == [("blocked", "tasks@box")]
    assert (laptop.ok().out.count(b"run tasks@box"), SECRET in str(notified(laptop, ""))) == (1, False)
    laptop.ok("status", "--dismiss", wait_item(laptop, "run").id)
    assert items(laptop, "run") == []
    with store.editing_run() as run:
        store.put(Task(n=2, key="", title="", text="", state="failed"))
        run.enter("finished")
    assert wait_item(laptop, "run").reason == "incomplete"
    laptop.ok("stop", "run:tasks", cwd=repo.folder)
    wait_until("a run that the operator has stopped needs nobody", lambda: not items(laptop, "run"))


def test_damaged_run_needs_the_operator(alone, repo):
    folder = stored_run(alone.paths, repo, "running").folder
    (folder / "run.db").write_text("damaged" * 100)
    item = wait_item(alone, "run")
    assert (item.state, item.target, call(alone, "attention").runs) == ("unreadable", folder.name, [])
    assert call(alone, "run.list").runs == []
    alone.ok(*shlex.split(item.command)[1:])
    assert items(alone, "run") == []


def test_prune_removes_only_the_runs_with_nothing_to_fetch(alone, repo):
    kept = {stored_run(alone.paths, repo, state, name=state).folder for state in ("finished", "running")}
    kept.add(damaged := stored_run(alone.paths, repo, name="damaged").folder)
    (damaged / "run.db").write_text("damaged" * 100)
    stored_run(alone.paths, repo, "refused", name="refused")
    kept.add(unsaved := stored_run(alone.paths, repo, name="unsaved", fetched_at=1).folder)
    (unsaved / "set-aside/agent").mkdir(parents=True)
    with RunStore(unsaved).editing(1) as task:
        task.dropped_by = "review"
    with stored_run(alone.paths, repo, fetched_at=2**50).editing(1) as task:
        task.dropped_by = "review"
    with mock.patch.object(runners.Runners, "_run_once", idle_runner):
        orphans = {orphan.what: orphan for orphan in call(alone, "prune").orphans}
        assert alone.cli("prune", "--yes", cwd=repo.folder).code == FAILED
    assert [(each.kind, each.gone) for each in orphans.values()] == [("run", False)] * 6
    assert set(run_folders(alone.paths.runs_dir)) == kept
    assert str(unsaved / "set-aside") in orphans[str(unsaved)].detail
    repo.git(*shlex.split(re.search(r"`git (.*?)`", orphans[str(damaged)].detail)[1]))
    assert "new.txt" in repo.git("log", "--name-only", "--glob=refs/fleettrio/recovered")


@pytest.mark.parametrize("option", ["--ff", "--squash"])
def test_prune_removes_only_the_merged_runs_of_its_own_project(alone, repo, tmp_path, option):
    def left(cwd):
        alone.cli("prune", "--yes", cwd=cwd)
        return {RunStore(folder).run().name for folder in run_folders(alone.paths.runs_dir)}

    other = Repo.new(tmp_path / "other", b="1")
    for project, name in ((repo, "tasks"), (repo, "unmerged"), (repo, "partly"), (other, "foreign")):
        store = stored_run(alone.paths, project, name=name, text="tasks" if name == "partly" else name)
        if name == "partly":
            store.put(Task(n=2, key="", title="", text="", state="failed"))
        review(alone, project, "--name", name)
    other.git("merge", "run/foreign/all")
    alone.ok("prune", cwd=other.folder)
    repo.git("switch", "run/tasks/all")
    assert left(repo.folder) == {"tasks", "unmerged", "partly", "foreign"}
    repo.git("switch", "main")
    repo.git("merge", option, "run/tasks/all")
    repo.commit(0, "lead")
    assert left(repo.folder) == {"unmerged", "partly", "foreign"}
    assert left(tmp_path) == {"unmerged", "partly"}
    assert "neither merged nor dropped: 2" in " ".join(alone.ok("prune", cwd=repo.folder).text.split())


def test_prune_removes_a_named_run_on_its_host_once_it_has_ended(fleet, repo):
    laptop, box = fleet
    stored_run(box.paths, repo)
    kept = {stored_run(box.paths, repo, state, name=state).folder for state in ("finished", "running")}
    with mock.patch.object(runners.Runners, "_run_once", idle_runner):
        commands = ("run: --yes", "run:finished", "run:running --yes", "run:tasks@box --yes")
        codes = [laptop.cli("prune", *each.split(), cwd=repo.folder).code for each in commands]
    assert (codes, set(run_folders(box.paths.runs_dir))) == ([USAGE, 0, FAILED, 0], kept)


def test_review_and_prune_name_the_files_that_stay_on_the_host(alone, repo):
    store = stored_run(alone.paths, repo)
    assert alone.ok("review", cwd=repo.folder).err == ""
    (checkout := Repository(store.folder).checkout("agent")).reset(repo.head)
    checkout.prepared()
    (checkout.path / "build").mkdir()
    (checkout.path / "build/export.db").write_bytes(b"x" * 6 * 2**20)
    (checkout.path / "a").touch()
    assert checkout.save_ignored(1, checkout.snapshot("Export").commit) == {}
    assert "build/export.db" in alone.ok("review", cwd=repo.folder).err
    [orphan] = call(alone, "prune").orphans
    repo.git(*shlex.split(re.search(r"build/export.db.*`git (.*?)`", orphan.detail)[1]))
    assert "build/export.db" in repo.git("log", "--name-only", "--glob=refs/fleettrio/recovered")


def test_a_fetched_run_is_reviewed_while_its_host_is_away(fleet, repo):
    laptop, box = fleet
    store = stored_run(box.paths, repo)
    with opened(repo.folder) as scratch:
        remember(scratch, KnownRun(store.folder.name, "tasks", "box", repo.head))
    laptop.ok("review", cwd=repo.folder)
    with store.editing(1) as task:
        task.answer = task.output = "A later answer."
        task.attempt.answers = [task.answer]
    laptop.ok("review", cwd=repo.folder)
    forms = (("1",), ("1", "--json"))
    online = [laptop.ok("review", *each, cwd=repo.folder).text for each in forms]
    assert "A later answer." in online[0]
    laptop.ok("review", cwd=repo.folder)
    box.stop()
    away = [laptop.cli("review", *each, cwd=repo.folder) for each in forms]
    assert [(each.code, each.text) for each in away] == [(NO_BROKER, text) for text in online]


def test_a_run_whose_runner_always_fails_is_stopped_without_it(alone, repo, monkeypatch):
    monkeypatch.setattr(runners.Runners, "_run_once", mock.AsyncMock(return_value="a bug"))
    monkeypatch.setattr(runners, "_MIN_RETRY_S", 0.01)
    store = stored_run(alone.paths, repo, "running")
    attempt = Attempt(agent="busy", started_at=1, step="work")
    store.put(Task(n=2, key="", title="", text="", state="working", history=[attempt]))
    (checkout := Repository(store.folder).checkout("busy")).reset(repo.head)
    (checkout.path / "half").touch()
    alone.ok("stop", "run:tasks", cwd=repo.folder)
    code, report = review(alone, repo)
    assert (code, report["state"], report["reason"]) == (FAILED, "finished", "runner-error")
    assert [(task["state"], bool(task["branch"])) for task in report["tasks"]] == [
        ("passed", True),
        ("cancelled", False),
    ]
    assert any(store.folder.glob("set-aside/*/half"))


def test_review_shows_the_tasks_of_a_host_that_cannot_pack_them(alone, repo):
    store = stored_run(alone.paths, repo)
    with mock.patch.object(Repository, "pack", side_effect=OSError(errno.ENOSPC, "No space left on device")):
        code, report = review(alone, repo)
    assert (code, [(task["state"], task["branch"]) for task in report["tasks"]]) == (FAILED, [("passed", None)])
    assert (store.run().fetched_at, [*alone.paths.packs_dir.glob("runs/*")]) == (0, [])


def test_only_a_branch_of_the_callers_without_dropped_tasks_counts_as_merged(alone, repo):
    def is_merged():
        return "git merge run/" not in alone.ok("review", cwd=repo.folder).text

    store = stored_run(alone.paths, repo)
    assert not is_merged()
    for target in (["run/tasks/all"], ["--detach"]):
        repo.git("switch", *target)
        assert not is_merged()
    repo.git("switch", "-c", "own")
    assert is_merged()
    with store.editing_run() as run, store.editing(1) as task:
        task.combined = "dropped"
        task.dropped_by = "review"
        run.branch = "own"
        run.combined.commit = run.base
        store.put_evidence(Evidence(tip=run.base))
        store.put(msgspec.structs.replace(task, n=2, origin=task.commit, changes=Changes()))
    done = alone.cli("review", cwd=repo.folder)
    assert done.code == FAILED  # no check has seen HEAD
    assert ("review --update" in done.text, "you have merged" in done.text) == (True, False)
    assert re.findall(r"warning: .*task (\d)", done.err) == ["1"]  # 2 changed nothing


@pytest.mark.parametrize("is_lingering", [False, True])
def test_the_laptop_may_sleep_only_if_the_hosts_daemon_outlives_a_logout(alone, repo, capsys, is_lingering):
    facts = {"is_lingering": lambda _: is_lingering, "logout_kills_sessions": lambda _: True}
    with (
        mock.patch.multiple(logout, platform_manager=Systemd, **facts),
        mock.patch.object(Profiles, "for_run", return_value=[]),
    ):
        prepared = call(alone, "run.prepare")
    view = call(alone, "run.show", host="", run=stored_run(alone.paths, repo, "stalled").folder.name)
    starting.report(None, prepared, StartedRun(id="", name="", is_new=True), view, is_local=False, as_json=False)
    out, err = capsys.readouterr()
    assert ("may sleep" in out, "enable-linger" in err) == (is_lingering, not is_lingering)


async def test_idle_sleep_is_inhibited_only_during_the_block(tmp_path):
    async with kept_awake({"PATH": str(tmp_path)}):  # a missing program is no error
        pass
    file = tmp_path / "pid"
    for name in ("systemd-inhibit", "caffeinate"):
        (tmp_path / name).write_text(f"#!/bin/sh\necho $$ > {file}\nread line\n")
        (tmp_path / name).chmod(0o700)
    async with kept_awake({"PATH": str(tmp_path)}):
        pid = int(wait_until("it has started", lambda: file.exists() and file.read_text()))
        assert is_running(pid)
    assert not is_running(pid)


def test_a_run_whose_profile_has_gone_gets_no_more_work_but_can_be_changed(alone, repo):
    store = stored_run(alone.paths, repo)
    assert alone.cli("review", "1", "--again", "More.", cwd=repo.folder).code == FAILED
    assert store.task(1).state == "passed"
    with mock.patch.object(runners.Runners, "wake"):
        call(alone, "run.change", host="", run=store.folder.name, n=1, action="drop")
        call(alone, "run.stop", host="", run=store.folder.name)
    assert store.task(1).combined == "dropped"


@pytest.mark.parametrize(("erased", "state"), [("request", "working"), ("reply", "passed")])
def test_erasing_a_message_erases_its_task_and_no_other(alone, repo, erased, state):
    token = attach(alone, "worker")
    ids = {"request": send(alone, "worker", SECRET).msg_id}
    take(alone, token)
    ids["reply"] = call(alone, "reply", token, re=ids["request"], body=b"done").messages[0].msg_id
    store = stored_run(alone.paths, repo, text=SECRET)
    store.put(other := Task(n=2, key="", title="other", text="other", messages=["another"]))
    with store.editing_run() as run, store.editing(1) as task:
        run.combined_output = SECRET
        task.state = state
        task.messages = [ids["request"]]
        task.earlier_answer = task.attempt.prompt = task.attempt.detail = SECRET * 2_000
        task.denied = task.questions = [SECRET]
        task.follow_ups = {"key": SECRET}
    result = call(alone, "erase", id=ids[erased])
    assert (result.exit_code, result.hosts[0].kept) == (0, [str(store.folder / "repo.git")])
    with store.editing(1) as task:
        task.answer = SECRET  # as by a runner that had already read it
    assert not [file for file in store.folder.glob("run.db*") if SECRET.encode() in file.read_bytes()]
    assert (task.state, task.is_cancelled, store.task(2)) == (state, state == "working", other)
