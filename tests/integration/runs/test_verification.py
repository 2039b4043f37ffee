"""A gap counts only if the runner has seen a test fail, and no verifier or repair loses work that passed."""

import functools
import threading

import pytest

from fleettrio.runs.audit.trees import derive
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host import edits, packing, results, upkeep, views
from fleettrio.runs.model.records import RunError
from fleettrio.runs.runner import availability
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from fleettrio.runs.runner.gap_tests import closes_gap
from fleettrio.runs.runner.workspace import Verdict
from fleettrio.runs.wording.decisions import lists_of
from fleettrio.runs.wording.verification import coverage_of
from fleettrio.schema.runs import ChangeTask, NewTask
from tests.support.nights import DONE
from tests.support.run_repository import sh
from tests.support.shop_nights import BASE, CHECK, ShopNight, feature, gap_test, report

FLAWS = {2: "omitted", 5: "stub", 11: "uncalled"}
WORK = {"lib/1.sh", "lib/2.sh", "lib/3.sh"}
STOPS_AT_ONCE = 'for t in tests/*.sh; do sh "$t" || { echo "FAIL $t"; seq 9999; exit 1; }; done'
CONFIGURED = CHECK.replace("do sh", "do grep -qs $t pytest.ini || sh")
LOADS_FIRST = f'for t in tests/*.sh; do sh -n "$t" || exit; done; {CHECK}'


@pytest.fixture(autouse=True)
def short_polls(monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.05)


@pytest.fixture
def night(tmp_path, monkeypatch):
    return functools.partial(ShopNight, tmp_path, monkeypatch)


def listed(view):
    return {name: sorted(task.n for each in found for task in each.tasks) for name, found in lists_of(view).items()}


def change(run, n, action, text=""):
    return edits.change(run.store, ChangeTask("box", "", n, action, text))


def test_an_honest_plan_costs_one_conversation_by_the_client_that_wrote_less(night, tmp_path):
    run = night(tasks=3, chain=True, profiles=("claude", "codex"))
    run.verifier = lambda numbers, *_: (f"git log --all > {tmp_path}/log; test -e lib/3.sh", report(numbers))
    run.work()
    view = run.finish()
    assert run.turns == [("author", "claude")] * 3 + [("verifier", "codex")]
    assert len(run.prompts) == 4
    assert "Done." not in run.prompts[-1] + (tmp_path / "log").read_text()
    assert (view.summary.exit_code, view.summary.counts) == (0, {"passed": 3})
    assert listed(view) == {"to decide": [], "to read": []}
    assert [*coverage_of(view)] == [f"{view.agents[1].name} verified 3 tasks: 3 done"]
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
    run.flaws.clear()
    verdicts = run.verdicts()
    assert [verdicts[n] for n in (2, 5, 13)] == ["repaired", "done", "done"]
    assert (run.roles()[16:], "Rename it." in run.prompts[-1]) == (["author", "verifier"], True)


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
    run.flaws.clear()
    view = run.finish()
    assert "it does not print 1" in run.prompts[-2]
    assert run.files() & {"tests/test_gap_1.sh", "tests/test_gap_2.sh"} == {"tests/test_gap_1.sh"}
    assert [(task.verified, task.decision) for task in view.tasks] == [
        ("done", None),
        ("gap", "accepted"),
        ("done", None),
    ]
    assert (view.summary.exit_code, run.roles().count("verifier")) == (0, 2)


def test_a_drop_withdraws_only_the_tasks_own_repair_and_a_new_task_is_verified_once(night):
    run = night({1: "stub", 2: "stub"})
    assert run.verdicts() == {1: "repaired", 2: "repaired", 3: "done"}
    assert change(run, 3, "drop") == "task 3 is dropped"
    assert run.verdicts() == {1: "repaired", 2: "repaired", 3: None}
    assert change(run, 2, "drop") == "task 2 is dropped\ntask 1 is no longer repaired"
    assert run.verdicts() == {1: "gap", 2: None, 3: None}
    assert run.files() & {*WORK, "tests/test_gap_1.sh"} == {"lib/1.sh"}
    assert run.roles().count("verifier") == 1
    tasks = [*run.request.tasks, NewTask("Task 3", "Print 4.", "3")]
    run.update(tasks=tasks)
    assert run.verdicts()[4] == "done"
    tasks.append(NewTask("Task 4", "Print 5.", "4"))
    run.update(tasks=tasks, extra={"verify": False})
    assert run.verdicts()[5] is None
    run.update(tasks=tasks, extra={"verify": True})
    assert run.verdicts() == {1: "gap", 2: None, 3: None, 4: "done", 5: "done"}
    assert run.roles().count("verifier") == 3


def test_a_gap_outlasts_a_drop_and_each_follow_up_until_its_test_passes(night):
    run = night({1: "stub"}, tasks=2)
    run.repairer = lambda *_: (":", Progress(failure="worker-failed"))
    failure = run.finish().tasks[0].verification.repair_failure
    change(run, 2, "drop")
    assert run.finish().tasks[0].verification.repair_failure == failure == "worker-failed"

    run.flaws.clear()  # so that each later verifier says `done`
    run.author = lambda *_: ("touch tried", DONE)  # which leaves the gap's test failing
    change(run, 1, "again", "Finish it.")
    view = run.finish()
    assert (view.tasks[0].state, view.tasks[0].combined, view.tasks[0].verified) == ("passed", "yes", "gap")
    assert run.files() & {"lib/1.sh", "tried"} == {"lib/1.sh"}

    run.author = lambda *_: ("touch notes; rm tests/test_gap_1.sh", DONE)
    change(run, 1, "drop")
    change(run, 1, "again", "Add a note.")
    view = run.finish()
    assert "it does not print 1" in run.prompts[-2]
    assert (view.summary.exit_code, view.tasks[0].to_decide) == (3, ["gap"])

    del run.author
    change(run, 1, "again", "Finish it.")
    view = run.finish()
    assert (view.summary.exit_code, view.tasks[0].verified) == (0, "done")


@pytest.mark.parametrize("chain", [False, True], ids=["had failed", "was built on"])
def test_a_follow_up_is_verified_with_its_step(night, chain):
    run = night(tasks=2, chain=chain, attempts=1)
    if not chain:
        run.author = lambda n, *_: (feature(n), DONE if n == 2 else Progress(failure="worker-failed"))
    run.finish()
    run.flaws[1] = "omitted"
    run.author = lambda *_: (": > lib/1.sh", DONE)
    run.repairer = lambda *_: (":", Progress(failure="worker-failed"))
    change(run, 1, "again", "Use a file of its own.")
    view = run.finish()
    prompt = [each for each in run.prompts if each.startswith("Verify")][-1]
    assert all(text in prompt for text in ("=== Task 1 ===\nPrint 1.", "Use a file of its own."))
    assert (view.summary.exit_code, view.tasks[0].to_decide) == (3, ["gap"])


def test_a_rejected_version_of_a_task_does_not_return_inside_a_repair(night):
    run = night({2: "stub"}, tasks=2)
    rejected = "touch rejected; echo true > tests/test_0.sh; echo 'run_0() { :; }' > lib/0.sh"
    run.author = lambda n, *rest: (rejected, DONE) if n == 1 else ShopNight.author(run, n, *rest)
    assert [(task.decision, task.verified) for task in run.finish().tasks] == [("held", "done"), (None, "repaired")]

    for line in (f"rm -f rejected; git checkout -q {run.request.base} -- lib/0.sh tests/test_0.sh", feature(1)):
        run.author = lambda *_, line=line: (line, DONE)
        change(run, 1, "again", "Do it properly.")
        view = run.finish()
        assert (view.summary.exit_code, view.tasks[1].verified) == (0, "repaired")
    span = f"{run.request.base} {view.summary.combined.commit}"
    changed = sh(run.store.folder / "repo.git", f"git diff --name-only {span}")
    assert changed.split() == ["lib/1.sh", "lib/2.sh", "tests/test_gap_2.sh"]


def test_a_file_that_the_check_cannot_load_hides_no_other_gap(night):
    run = night({1: "stub", 2: "stub"}, tasks=2, check=LOADS_FIRST)
    tests = f"echo 'test_gap_1() (' > tests/test_first.sh; {gap_test(2)}"
    run.verifier = lambda numbers, *_: (tests, report(numbers, [1, 2]))
    assert run.verdicts() == {1: "doubt", 2: "repaired"}


def test_a_follow_up_starts_from_the_repair_and_cannot_undo_it_unnoticed(night):
    run = night({1: "stub"}, tasks=1)
    run.finish()
    run.flaws.clear()
    run.author = lambda *_: ("test -e tests/test_gap_1.sh && echo 'about_1() { :; }' >> lib/1.sh", DONE)
    change(run, 1, "again", "Say more.")
    view = run.finish()
    assert (view.summary.exit_code, [task.combined for task in view.tasks]) == (0, ["yes"] * 2)

    run.author = lambda *_: ("sed -i 's/echo 1/echo TODO/' lib/1.sh; rm tests/test_gap_1.sh", DONE)
    change(run, 2, "again", "Simplify it.")
    view = run.finish()
    assert (view.summary.exit_code, [task.to_decide for task in view.tasks]) == (3, [["gap"], ["tests"]])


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
    "chats": (":", Progress(answer="Task 1: done, except for a part.\nTask 2 looks done. Task N: done"), "no-verdict"),
    "edits the source": ("echo 'run_1() { echo 0; }' > lib/1.sh", report([1, 2]), "edited-source"),
}


@pytest.mark.parametrize(("line", "progress", "reason"), BAD_VERIFIERS.values(), ids=BAD_VERIFIERS)
def test_a_bad_verifier_costs_only_its_attempts_and_leaves_a_decision(night, line, progress, reason):
    run = night(tasks=2)
    run.verifier = lambda *_: (line, progress)
    view = run.finish()
    assert [(task.decision, task.verification.missing) for task in view.tasks] == [("unverified", reason)] * 2
    assert (view.summary.exit_code, run.roles().count("verifier")) == (3, 2)
    assert run.files() >= {"lib/1.sh", "lib/2.sh"}
    assert next(coverage_of(view)).startswith("2 tasks not verified, because the verifier")


def test_a_missing_verdict_is_accepted_for_one_form_of_a_task_or_gathered_by_a_rerun(night):
    run = night(tasks=1, attempts=1)
    run.verifier = lambda *_: (":", Progress(failure="session-ended"))
    run.finish()
    change(run, 1, "accept")
    assert run.finish().summary.exit_code == 0

    run.author = lambda *_: ("touch more", DONE)
    change(run, 1, "again", "Add more.")
    view = run.finish()
    assert (view.summary.exit_code, view.tasks[0].decision) == (3, "unverified")

    del run.verifier
    run.update(rerun_failed=True)
    view = run.finish()
    assert (view.summary.exit_code, view.tasks[0].verified) == (0, "done")


def test_a_gap_without_a_test_that_fails_twice_is_a_doubt(tmp_path, monkeypatch):
    # A verifier that edits the program cannot vouch for the other task.
    lines = {
        ":": False,
        gap_test(2, FLAKY.format(tmp_path / "flag")): False,
        f"{gap_test(2)}; echo 'exit 1' > tests/test_other.sh": False,
        f"{gap_test(2)}; rm -f lib/2.sh": True,
        "echo 'false # test_gap_2' > tests/test_0.sh": False,
    }
    for number, (line, is_edit) in enumerate(lines.items()):
        run = ShopNight(tmp_path / str(number), monkeypatch, tasks=2)
        run.verifier = lambda *_, line=line: (line, report([1, 2], [2]))
        view = run.finish()
        assert (view.tasks[1].verified, listed(view)["to read"]) == ("doubt", [2])
        assert (view.tasks[0].decision, view.summary.exit_code) == (("unverified", 3) if is_edit else (None, 0))
        assert "repairer" not in run.roles()
        assert run.files() == {*run.files(view.summary.base), "lib/1.sh", "lib/2.sh"}


BOTH_FEATURES = f"{feature(1)}; {feature(2)}"
BAD_REPAIRS = {
    "removes the tests": ("rm tests/test_gap_1.sh tests/test_gap_2.sh", ["disputed", "disputed"]),
    "guts one test": (f"{feature(2)}; echo true > tests/test_gap_1.sh", ["disputed", ""]),
    "removes another task": (f"{BOTH_FEATURES}; rm -f lib/3.sh", ["unclean"] * 2),
    "removes an earlier test that passes": (f"{BOTH_FEATURES}; rm -f tests/test_0.sh", ["weakened-tests"] * 2),
    "ignores a test": (
        f"{feature(1)}; printf '[pytest]\\naddopts = --ignore=tests/test_gap_2.sh' > pytest.ini",
        ["weakened-tests"] * 2,
    ),
    "admits a rest": (f"{feature(1)}; rm -f tests/test_gap_2.sh; : Not done: the second", ["unfinished"] * 2),
}


@pytest.mark.parametrize(("line", "failures"), BAD_REPAIRS.values(), ids=BAD_REPAIRS)
def test_a_repair_counts_only_if_the_verifiers_tests_and_the_earlier_work_pass_with_it(night, line, failures):
    run = night({1: "stub", 2: "stub"}, check=CONFIGURED)
    answer = line.partition("; : ")[2] or "The test is too strict."
    run.repairer = lambda *_: (line, Progress(answer=answer))
    view = run.finish()
    assert [task.verified for task in view.tasks] == [*("gap" if each else "repaired" for each in failures), "done"]
    assert [task.verification.repair_failure for task in view.tasks[:2]] == failures
    assert (view.summary.exit_code, view.summary.combined.branch) == (3, "run/tasks/all")
    assert run.files() >= {*WORK, "tests/test_0.sh"}
    assert answer in views.detail(run.store, 1).repair_answer
    change(run, 0, "accept")
    assert views.summary(run.store, "box").exit_code == 0


def test_a_stop_or_a_long_outage_ends_the_run_with_what_is_known(tmp_path, monkeypatch):
    run = ShopNight(tmp_path / "stop", monkeypatch, {1: "stub"}, tasks=2)
    run.repairer = lambda *_: (edits.stop(run.store), (":", Progress()))[1]
    assert run.verdicts() == {1: "gap", 2: "done"}

    monkeypatch.setattr(runner, "STALL_S", 0.0)
    monkeypatch.setattr(runner, "VERIFIER_WAIT_S", 0.0)
    monkeypatch.setattr(availability, "FIRST_REST_S", threading.TIMEOUT_MAX)
    run = ShopNight(tmp_path / "limit", monkeypatch, tasks=2, verifier="opencode")
    run.verifier = lambda *_: (":", Progress(failure="usage-limit"))
    view = run.finish()
    assert (view.summary.exit_code, {task.verification.missing for task in view.tasks}) == (3, {"usage-limit"})
    change(run, 2, "drop")
    run.finish()
    assert run.roles().count("verifier") == 1


def test_erasing_a_task_erases_what_its_verification_quotes(night):
    run = night({1: "stub"}, tasks=1)
    run.finish()
    edits.erase(run.store, 1)
    stored = (run.store.folder / "run.db").read_bytes()
    assert [text for text in (b"Print 1.", b"does not print 1", b"Completed.") if text in stored] == []


def test_erasing_a_follow_up_erases_what_the_repair_of_its_step_quotes(night):
    run = night(tasks=2, chain=True)
    run.finish()
    run.flaws[1] = "stub"
    change(run, 1, "again", "Use hunter2.")
    assert run.verdicts()[1] == "repaired"
    edits.erase(run.store, 3)
    assert b"hunter2" not in (run.store.folder / "run.db").read_bytes()


def test_a_check_that_fails_before_the_test_of_a_gap_does_not_close_it(night):
    helper = """echo 'expect() { test "$(sh shop.sh $1)" = $1; }' > tests/helper"""
    run = night({1: "stub"}, tasks=1, base=f"{BASE}; {helper}")
    run.verifier = lambda numbers, *_: (gap_test(1, ". tests/helper; expect 1"), report(numbers, [1]))
    run.repairer = lambda *_: (":", Progress(failure="worker-failed"))
    run.finish()
    repository = Repository(run.store.folder)
    [verification] = (task for task in run.store.tasks() if task.verifies)
    git = repository.objects.git
    blob = git("hash-object", "-w", "--stdin", data="expect() { :; }\n")
    commit = derive(repository.objects, verification.verified_commit, f"100644 {blob}\ttests/helper\0", "Repair")

    def closes(output):
        def check(trial):
            has_new_helper = git("rev-parse", f"{trial}:tests/helper") == blob
            return Verdict("passed") if has_new_helper else Verdict("check-failed", output)

        return closes_gap(run.store.run(), repository, verification, 1, commit, check)

    outputs = ["", "cannot load the helper", "FAIL test_gap_1", "=== RUN   test_gap_1\npanic: test timed out"]
    assert [output for output in outputs if closes(output)] == []
    assert closes("=== RUN   test_gap_1\n--- PASS: test_gap_1\n--- FAIL: test_other")


def test_a_repair_outlasts_the_drop_of_a_task_with_tests_and_their_data(night):
    run = night({1: "stub"}, tasks=2)
    with_data = f"{feature(2)}; echo 2 > tests/two; echo 'sh shop.sh 2 | cmp - tests/two' > tests/test_2.sh"
    run.author = lambda n, *rest: (with_data, DONE) if n == 2 else ShopNight.author(run, n, *rest)
    run.finish()
    change(run, 2, "drop")
    assert run.verdicts() == {1: "repaired", 2: None}
