"""What a step is told, who continues one that fails its check, and whether its tests notice its change."""

import functools

import pytest

from fleettrio.runs.host import results
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from fleettrio.runs.wording.decisions import lists_of
from tests.support.nights import DONE
from tests.support.shop_nights import ShopNight, feature, gap_test

BREAKS = "echo 'run_0() { echo broken; }' > lib/0.sh; echo try >> tries"
FIXES = "echo 'run_0() { echo 0; }' > lib/0.sh"


@pytest.fixture(autouse=True)
def short_polls(monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.05)


@pytest.fixture
def night(tmp_path, monkeypatch):
    return functools.partial(ShopNight, tmp_path, monkeypatch, verify=False, profiles=("claude", "codex"))


def test_a_chain_passes_if_each_client_fails_other_steps(night):
    run = night(tasks=12, chain=True)
    fails = {"claude": (1, 2, 3), "codex": (4, 8, 12)}
    learned = "Import it lazily."

    def author(n, profile, _prompt):
        answer = Progress(answer=f"Step {n} by {profile}. {learned * (n == 1)}")
        return f"{feature(n)}; {BREAKS if n in fails[profile] else FIXES}", answer

    run.author = author
    while run.store.numbers("queued"):  # the client that fails a step gets it first
        n = run.store.numbers("queued")[0]
        slot = run.slots[(n in fails["codex"]) != bool(run.store.task(n).failures)]
        slot.advance(run.availability)
        while run.store.numbers("working", "checking"):
            slot.advance(run.availability)
    view = run.finish()
    assert (view.summary.exit_code, view.summary.counts) == (0, {"passed": 12})
    assert [task.n for task in view.tasks if task.taken_over_from] == [1, 2, 3, 4, 8, 12]
    last = view.tasks[-1]
    assert ([last.taken_over_from, last.agent], last.attempts) == ([[view.agents[1].name], view.agents[0].name], 2)
    assert (last.origin, last.changes.files) == (view.tasks[-2].commit, 2)
    prompt = run.prompts[-1]
    assert "FAIL tests/test_0.sh" in prompt
    assert (
        prompt.index("Step 11 by")
        < prompt.index("Step 5 by")
        < prompt.index(learned)
        < prompt.index("Step 12 by codex")
    )


def test_a_hopeless_step_costs_one_more_attempt_and_the_next_one_learns_why(night):
    run = night(tasks=1, attempts=4)
    run.author = lambda *_: (BREAKS, DONE)
    view = run.finish()
    assert (view.tasks[0].state, view.tasks[0].attempts) == ("check-failed", 2)
    assert sorted(run.turns) == [("author", "claude"), ("author", "codex")]
    assert "FAIL tests/test_0.sh" in results.page(run.store, "box", 1, 2**20).parts[0].failure
    run.author = lambda *_: (feature(1), DONE)
    run.update(rerun_failed=True)
    assert run.finish().tasks[0].state == "passed"
    assert "None of its work is in your files.\nIt ended with `check-failed`" in run.prompts[-1]
    assert "tries" not in run.files()


def test_a_takeover_answers_for_all_changes_to_tests_and_cannot_pass_by_undoing_the_work(tmp_path, monkeypatch):
    ends = {"rm -f tests/test_0.sh; touch tests/none.sh": ("passed", "held"), f"{FIXES}; rm -f tries": ("failed", None)}
    for number, (line, end) in enumerate(ends.items()):
        run = ShopNight(tmp_path / str(number), monkeypatch, tasks=1, verify=False, profiles=("claude", "codex"))
        gives_up = [(BREAKS, DONE), (":", Progress(failure="worker-failed", detail="Too hard."))]
        run.author = lambda *_, line=line, turns=gives_up: turns.pop(0) if turns else (line, DONE)
        view = run.finish()
        assert "You take this task over" in run.prompts[2]
        assert "Too hard." in run.prompts[2]
        assert ((view.tasks[0].state, view.tasks[0].decision), view.summary.exit_code) == (end, 3)


@pytest.mark.parametrize(("answer", "code"), [("Not done: the export", 3), ("I have added the export.", 0)])
def test_a_takeover_is_told_what_was_left_undone(night, answer, code):
    run = night(tasks=1)
    admission = Progress(answer="Not done: the export")
    first = [(BREAKS, admission), (":", admission), (":", DONE), (":", DONE)]
    run.author = lambda *_: first.pop(0) if first else (f"{FIXES}; {feature(1)}", Progress(answer=answer))
    view = run.finish()
    assert all(text in run.prompts[4] for text in ("You take this task over", "mark it again:\nthe export"))
    assert (view.tasks[0].state, view.summary.exit_code) == ("passed", code)


def test_a_step_whose_new_tests_miss_its_change_is_asked_once_and_loses_nothing(night):
    run = night(tasks=5, profiles=("claude",))
    replies = {
        1: None,
        2: (gap_test(2), DONE),
        3: (":", Progress(answer="It is a refactoring.")),
        4: (BREAKS, DONE),
        5: (BREAKS, Progress(failure="session-ended")),
    }

    def author(n, _profile, prompt):
        return (f"{feature(n)}; {gap_test(n, 'true' * (n > 1))}", DONE) if prompt.startswith("Print") else replies[n]

    run.author = author
    view = run.finish()
    assert (view.summary.exit_code, len(run.turns), view.summary.counts) == (0, 5, {"passed": 5})
    assert [task.notes for task in view.tasks] == [[], [], *[["tests-miss-change"]] * 3]
    assert [task.n for each in lists_of(view)["to read"] for task in each.tasks] == [3, 4, 5]
    assert sum("no test notices" in prompt for prompt in run.prompts) == 4
    assert "tries" not in run.files()
