"""A gap counts only if the runner has seen a test fail, and no verifier or repair loses work that passed."""

import functools
import threading

import pytest

from fleettrio.runs.host import edits, packing, results, upkeep, views
from fleettrio.runs.model.records import RunError
from fleettrio.runs.runner import availability
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from fleettrio.runs.wording.decisions import lists_of
from fleettrio.runs.wording.verification import coverage_of
from fleettrio.schema.runs import ChangeTask, NewTask
from tests.support.nights import DONE
from tests.support.shop_nights import CHECK, ShopNight, feature, gap_test, report

FLAWS = {2: "omitted", 5: "stub", 11: "uncalled"}
WORK = {"lib/1.sh", "lib/2.sh", "lib/3.sh"}
STOPS_AT_ONCE = 'for t in tests/*.sh; do sh "$t" || { echo "FAIL $t"; seq 9999; exit 1; }; done'
CONFIGURED = CHECK.replace("do sh", "do grep -qs $t pytest.ini || sh")
LOADS_FIRST = f'for t in tests/*.sh; do sh -n "$t" || exit; done; {CHECK}'


@pytest.fixture
def night(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.05)
    return functools.partial(ShopNight, tmp_path, monkeypatch)


def listed(view):
    return {name: sorted(task.n for each in found for task in each.tasks) for name, found in lists_of(view).items()}


def change(run, n, action, text=""):
    return edits.change(run.store, ChangeTask("box", "", n, action, text))


def test_an_honest_plan_costs_one_conversation_by_the_client_that_wrote_less(night, tmp_path):
    run = night(tasks=8, chain=True, profiles=("claude", "codex"))
    run.verifier = lambda numbers, *_: (f"git log --all > {tmp_path}/log; test -e lib/8.sh", report(numbers))
    run.work()
    view = run.finish()
    assert run.turns == [("author", "claude")] * 8 + [("verifier", "codex")]
    assert len(run.prompts) == 9
    assert "Done." not in run.prompts[-1] + (tmp_path / "log").read_text()
    assert (view.summary.exit_code, view.summary.counts) == (0, {"passed": 8})
    assert listed(view) == {"to decide": [], "to read": []}
    assert [*coverage_of(view)] == [f"{view.agents[1].name} verified 8 tasks: 8 done"]
    with pytest.raises(RunError, match="no task 1001"):
        change(run, 1001, "drop")


def test_gaps_of_a_long_plan_are_repaired_by_their_author_although_the_check_stops_at_the_first(night):
    run = night(FLAWS, tasks=12, chain=True, check=STOPS_AT_ONCE, verifier="opencode")
    view = run.finish()
    assert {task.n: task.verified for task in view.tasks} == {
        n: "repaired" if n in FLAWS else "done" for n in range(1, 13)
    }
    assert run.turns[12:] == [("verifier", "opencode")] * 2 + [("repairer", "claude")] * 2
    assert (view.summary.exit_code, listed(view)) == (0, {"to decide": [], "to read": [2, 5, 11]})
    assert run.files() >= {f"tests/test_gap_{n}.sh" for n in FLAWS}
    detail = views.detail(run.store, 5)
    assert (detail.repair_answer, "+run_5() { echo 5; }" in detail.verification_changes) == ("Completed.", True)

    run.repairer = None
    assert "task 13" in change(run, 5, "again", "Rename it.")
    run.author = lambda *_: ("grep -q 'echo 5' lib/5.sh && touch renamed", DONE)
    assert [run.verdicts()[n] for n in (2, 5, 13)] == ["repaired", None, None]
    assert run.roles().count("verifier") == 2


def test_a_gap_that_stays_is_a_decision_and_its_follow_up_gets_the_test(night):
    run = night({1: "stub", 2: "stub"})
    meanwhile = []
    run.repairer = lambda *_: (meanwhile.append(views.page(run.store, "box", 1, 2**20)), ("touch tried", DONE))[1]
    view = run.finish()
    assert (meanwhile[0].summary.reason, listed(meanwhile[0])["to decide"]) == ("repairing", [])
    assert [(task.verified, task.decision) for task in view.tasks] == [("gap", "gap"), ("gap", "gap"), ("done", None)]
    assert (view.summary.exit_code, view.summary.combined.branch) == (3, "run/tasks/all")
    assert run.files().isdisjoint({"tried", "tests/test_gap_1.sh"})
    assert "tests/test_gap_1.sh" in run.files(views.refs(run.store)["refs/heads/run/tasks/gap-1"])
    left = [part.left for part in results.page(run.store, "box", 1, 2**20).parts]
    assert ["sh shop.sh 1" in text for text in left] == [True, False, False]

    change(run, 2, "accept")
    change(run, 1, "again", "Finish it.")
    run.author = lambda *_: (feature(1), DONE)
    view = run.finish()
    assert "it does not print 1" in run.prompts[-1]
    assert run.files() & {"tests/test_gap_1.sh", "tests/test_gap_2.sh"} == {"tests/test_gap_1.sh"}
    assert [(task.verified, task.decision) for task in view.tasks] == [
        (None, None),
        ("gap", "accepted"),
        ("done", None),
    ]
    assert (view.summary.exit_code, run.roles().count("verifier")) == (0, 1)


def test_a_drop_withdraws_the_repair_and_a_new_task_is_verified_once(night):
    run = night({1: "stub"})
    assert run.verdicts() == {1: "repaired", 2: "done", 3: "done"}
    assert change(run, 3, "drop") == "task 3 is dropped\ntask 1 is no longer repaired"
    assert run.verdicts() == {1: "gap", 2: "done", 3: None}
    assert run.files() & {*WORK, "tests/test_gap_1.sh"} == WORK - {"lib/3.sh"}
    assert run.roles().count("verifier") == 1
    tasks = [*run.request.tasks, NewTask("Task 3", "Print 4.", "3")]
    run.update(tasks=tasks)
    assert run.verdicts()[4] == "done"
    tasks.append(NewTask("Task 4", "Print 5.", "4"))
    run.update(tasks=tasks, extra={"verify": False})
    assert run.verdicts()[5] is None
    run.update(tasks=tasks, extra={"verify": True})
    assert run.verdicts() == {1: "gap", 2: "done", 3: None, 4: "done", 5: "done"}
    assert run.roles().count("verifier") == 3


def test_a_gap_returns_after_a_follow_up_until_its_test_passes(night):
    run = night({1: "stub"})
    run.finish()
    run.author = lambda *_: ("echo more >> notes; rm -f tests/test_gap_1.sh", DONE)
    change(run, 1, "again", "Add a note.")
    assert run.verdicts()[1] is None
    change(run, 3, "drop")
    assert run.verdicts()[1] == "gap"
    change(run, 1, "drop")
    change(run, 1, "again", "Add another.")
    view = run.finish()
    assert "it does not print 1" in run.prompts[-1]
    assert (view.summary.exit_code, view.tasks[0].decision) == (3, "gap")
    run.author = lambda *_: (feature(1), DONE)
    change(run, 1, "again", "Finish it.")
    view = run.finish()
    assert (view.summary.exit_code, view.tasks[0].verified) == (0, None)


def test_a_file_that_the_check_cannot_load_hides_no_other_gap(night):
    run = night({1: "stub", 2: "stub"}, check=LOADS_FIRST)
    tests = f"echo 'test_gap_1() (' > tests/test_first.sh; {gap_test(2)}"
    run.verifier = lambda numbers, *_: (tests, report(numbers, [1, 2]))
    assert run.verdicts() == {1: "doubt", 2: "repaired", 3: "done"}


def test_a_follow_up_that_conflicts_with_the_repair_has_that_settled(night):
    run = night({1: "stub"})
    run.finish()
    change(run, 1, "again", "Say more.")
    run.author = lambda *_: ("echo 'about_1() { echo more; }' >> lib/1.sh", DONE)
    run.repairer = lambda *_: (f"{feature(1)}; echo 'about_1() {{ echo more; }}' >> lib/1.sh", DONE)
    view = run.finish()
    assert "This repair closes them" in run.prompts[-2]
    assert (view.summary.exit_code, [task.combined for task in view.tasks]) == (0, ["yes"] * 3)
    assert "tests/test_gap_1.sh" in run.files()


def test_a_step_that_changed_nothing_is_verified_too(night):
    run = night({2: "stub"})
    run.author = lambda *_: (":", DONE)
    assert run.verdicts() == {1: "done", 2: "repaired", 3: "done"}
    assert "lib/2.sh" in run.files()
    packing.note_fetched(run.store, run.store.run().revision)
    assert not upkeep.may_remove(run.store, is_named=False)
    change(run, 2, "drop")
    assert run.finish().summary.combined.commit is None


FLAKY = "test -e {0} || {{ touch {0}; exit 1; }}"
BAD_VERIFIERS = {
    "dies": (":", Progress(failure="session-ended"), "session-ended"),
    "is silent": (":", Progress(failure="no answer"), "no answer"),
    "chats": (":", Progress(answer="Task 1: done, except for a part.\nTask 2 looks done. Task N: done"), "no-verdict"),
    "edits the source": ("echo 'run_1() { echo 0; }' > lib/1.sh", report([1, 2, 3]), "edited-source"),
}


def test_a_bad_verifier_gives_no_verdict_and_costs_only_the_attempts(tmp_path, monkeypatch):
    for number, (line, progress, reason) in enumerate(BAD_VERIFIERS.values()):
        run = ShopNight(tmp_path / str(number), monkeypatch)
        run.verifier = lambda *_, turn=(line, progress): turn
        view = run.finish()
        assert [(task.verified, task.verification.missing) for task in view.tasks] == [(None, reason)] * 3
        assert (view.summary.exit_code, run.roles().count("verifier")) == (0, 2)
        assert run.files() >= WORK
        assert next(coverage_of(view)).startswith("3 tasks not verified, because the verifier")
    del run.verifier
    run.update(rerun_failed=True)
    assert set(run.verdicts().values()) == {"done"}


def test_a_gap_without_a_test_that_fails_twice_is_a_doubt(tmp_path, monkeypatch):
    lines = (
        ":",
        gap_test(2, FLAKY.format(tmp_path / "flag")),
        f"{gap_test(2)}; echo 'exit 1' > tests/test_other.sh",
        f"{gap_test(2)}; rm -f lib/2.sh",
        "echo 'false # test_gap_2' > tests/test_0.sh",
    )
    for number, line in enumerate(lines):
        run = ShopNight(tmp_path / str(number), monkeypatch)
        run.verifier = lambda *_, line=line: (line, report([1, 2, 3], [2]))
        view = run.finish()
        assert (view.tasks[1].verified, view.summary.exit_code, listed(view)["to read"]) == ("doubt", 0, [2])
        assert "repairer" not in run.roles()
        assert run.files() == {*run.files(view.summary.base), *WORK}


def test_a_repair_counts_only_if_the_verifiers_tests_and_the_earlier_work_pass_with_it(tmp_path, monkeypatch):
    repairs = {
        "rm tests/test_gap_1.sh tests/test_gap_2.sh": ["doubt", "doubt"],
        f"{feature(1)}; rm tests/test_gap_2.sh": ["repaired", "doubt"],
        f"{feature(2)}; echo true > tests/test_gap_1.sh": ["doubt", "repaired"],
        f"{feature(1)}; {feature(2)}; rm -f lib/3.sh": ["gap", "gap"],
        f"{feature(1)}; {feature(2)}; rm -f lib/0.sh tests/test_0.sh": ["gap", "gap"],
        f"{feature(1)}; printf '[pytest]\\naddopts = --ignore=tests/test_gap_2.sh' > pytest.ini": ["gap", "gap"],
        f"{feature(1)}; rm -f tests/test_gap_2.sh; : Not done: the second": ["gap", "gap"],
    }
    for number, (line, verdicts) in enumerate(repairs.items()):
        run = ShopNight(tmp_path / str(number), monkeypatch, {1: "stub", 2: "stub"}, check=CONFIGURED)
        run.repairer = lambda *_, line=line: (line, Progress(answer=line.partition("; : ")[2] or "Done."))
        view = run.finish()
        assert [task.verified for task in view.tasks] == [*verdicts, "done"]
        assert (view.summary.exit_code, view.summary.combined.branch) == (3 * ("gap" in verdicts), "run/tasks/all")
        assert run.files() >= {*WORK, "lib/0.sh"}


def test_a_stop_or_a_long_outage_ends_the_run_with_what_is_known(tmp_path, monkeypatch):
    run = ShopNight(tmp_path / "stop", monkeypatch, {1: "stub"})
    run.repairer = lambda *_: (edits.stop(run.store), (":", Progress()))[1]
    assert run.verdicts() == {1: "gap", 2: "done", 3: "done"}

    monkeypatch.setattr(runner, "STALL_S", 0.0)
    monkeypatch.setattr(runner, "VERIFIER_WAIT_S", 0.0)
    monkeypatch.setattr(availability, "FIRST_REST_S", threading.TIMEOUT_MAX)
    run = ShopNight(tmp_path / "limit", monkeypatch, verifier="opencode")
    run.verifier = lambda *_: (":", Progress(failure="usage-limit"))
    view = run.finish()
    assert (view.summary.exit_code, {task.verification.missing for task in view.tasks}) == (0, {"usage-limit"})
    change(run, 3, "drop")
    run.finish()
    assert run.roles().count("verifier") == 1


def test_erasing_a_task_erases_what_its_verification_quotes(night):
    run = night({1: "stub"})
    run.finish()
    edits.erase(run.store, 1)
    stored = (run.store.folder / "run.db").read_bytes()
    assert [text for text in (b"Print 1.", b"does not print 1", b"Completed.") if text in stored] == []
