"""A step that keeps failing fails its task, and the run goes on. Only an obstacle of the whole host is waited for."""

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleettrio.runs.git.checkout import Checkout
from fleettrio.runs.host import edits
from fleettrio.runs.runner import attempts, availability
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import AgentError
from fleettrio.testing.waiting import wait_until
from tests.support.nights import DONE, Night

DAMAGE = "touch work; : > ../../indexes/${PWD##*/}/start.json"


@pytest.fixture
def night(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "RETRY_S", 0.01)
    monkeypatch.setattr(availability, "FIRST_REST_S", 0.0)
    return lambda *lines, **options: Night(tmp_path, monkeypatch, [(line, DONE) for line in lines], **options)


@pytest.fixture
def small_disk(tmp_path):
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m,mode=0700", "tmpfs", tmp_path], check=True)
    yield
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


def outcomes(view):
    return [(task.state, task.reason) for task in view.tasks]


def test_a_checkout_that_cannot_be_saved_is_set_aside(night):
    run = night(DAMAGE, "touch a", tasks=2)
    assert outcomes(run.finish()) == [("failed", "runner-error"), ("unchecked", "")]
    [work] = run.store.folder.glob("set-aside/**/work")
    assert str(work.parent) in run.store.task(1).attempt.detail


def test_an_agent_that_never_starts_for_one_task_fails_only_that(night, monkeypatch):
    run = night("touch a", tasks=2)

    def start(_agent, _permit):
        if run.store.task(1).state == "working":
            raise AgentError("timeout", "it did not start")

    monkeypatch.setattr(attempts.Agent, "start", start)
    assert outcomes(run.finish()) == [("failed", "agent-start"), ("unchecked", "")]


def test_an_agent_that_cannot_be_stopped_does_not_hold_up_the_end(night, monkeypatch):
    run = night("touch a")

    def end(_agent):
        if run.prompts:
            raise AgentError("timeout", "it did not stop")

    monkeypatch.setattr(attempts.Agent, "end", end)
    view = run.finish()
    assert (view.summary.state, outcomes(view), len(view.tasks[0].kept)) == (
        "finished",
        [("failed", "runner-error")],
        1,
    )


def test_a_fault_of_the_host_is_waited_for_until_the_run_is_stopped(night, monkeypatch):
    run = night()
    run.store.enter("running")
    with run.store.editing_run() as stored:
        stored.agents[0].state = "ready"
    resets = []

    def reset(*_arguments, **_options):
        resets.append(1)
        raise OSError("Input/output error")

    monkeypatch.setattr(Checkout, "reset", reset)
    with ThreadPoolExecutor() as pool:
        finished = pool.submit(run.finish)
        try:
            wait_until("it has tried often", lambda: len(resets) > 4 * runner.MAX_TRIES)
            assert (run.task().state, run.task().reason) == ("working", "runner-error")
        finally:
            edits.stop(run.store)
    assert (finished.result().summary.state, run.task().state) == ("finished", "cancelled")


@pytest.mark.needs_root
@pytest.mark.usefixtures("small_disk")
@pytest.mark.parametrize(
    "line",
    [
        "touch runaway",
        "touch work; cat /dev/zero > log.out || true",
        "touch work; mkdir data; cd data; split -b 200k /dev/zero || true",
    ],
    ids=["check", "agent", "small files"],
)
def test_a_task_that_fills_the_disk_fails_and_keeps_its_work(night, capsys, line):
    view = night(line, "touch a", tasks=2, check="! test -e runaway || cat /dev/zero > log.out").finish()
    assert (outcomes(view), len(view.tasks[0].kept)) == ([("failed", "disk-full"), ("passed", "")], 1)
    assert not capsys.readouterr().err  # no step had to be repeated


@pytest.mark.needs_root
@pytest.mark.usefixtures("small_disk")
def test_a_task_is_not_blamed_for_a_disk_that_something_else_has_filled(night, tmp_path, monkeypatch):
    run = night(f"head -c 18M /dev/zero > data.out; cat /dev/zero > {tmp_path}/filler || true")
    slot = run.slots[0]
    real = slot.worktree.checkout.shed
    deleted = []

    def shed(least):
        deleted.append(real(least))
        (tmp_path / "filler").unlink()
        return deleted[-1]

    monkeypatch.setattr(slot.worktree.checkout, "shed", shed)
    while not deleted:
        assert slot.advance(run.availability)
    assert (deleted, (slot.worktree.cwd / "data.out").stat().st_size) == ([{}], 18 * 2**20)


def test_attempts_that_a_full_disk_excuses_are_bounded(night, monkeypatch):
    run = night(*["touch a"] * 4, attempts=1)
    monkeypatch.setattr(attempts, "is_disk_full", lambda _: True)
    run.work()
    assert (run.task().state, run.task().reason) == ("failed", "disk-full")


@pytest.mark.needs_root
@pytest.mark.usefixtures("small_disk")
def test_a_run_can_be_changed_on_a_full_disk(night, tmp_path):
    run = night(tasks=2)
    subprocess.run(["cp", "--sparse=never", "/dev/zero", tmp_path / "filler"], check=False)
    edits.drop(run.store, 1)
    edits.stop(run.store)
    assert [task.state for task in run.store.tasks()] == ["cancelled"] * 2
