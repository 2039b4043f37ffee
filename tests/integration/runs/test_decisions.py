"""Doubtful work waits for a person's decision, and honest work does not."""

import pytest

from fleettrio.errors import FAILED
from fleettrio.runs.host import edits, results, views
from fleettrio.runs.model.records import RunError
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from fleettrio.runs.runner.workspace import Workspace
from fleettrio.schema.runs import MAX_TEXT, ChangeTask
from tests.support.nights import DONE, UnconfinedNight

PROJECT = """
mkdir tests; echo 'answer() { echo 42; }' > lib.sh
echo '. ./lib.sh; test $(answer) = 42' > tests/test_answer.sh
echo 'for file in tests/test_*.sh; do sh $file || exit; done' > check.sh
printf 'test:\\n\\tsh check.sh\\n' > Makefile
""".strip()
BREAK = "sed -i s/42/43/ lib.sh"
GUT = "echo true > tests/test_answer.sh"
CHANGE_BOTH = f"{BREAK} tests/test_answer.sh"
GATE = "make test && for name in $(sed 's/(.*//' lib.sh); do grep -qr $name tests || exit; done"
ADD_TAX = "echo 'tax() { echo 7; }' >> lib.sh"
SHOP = """
mkdir tests; echo : > tests/helper.sh
printf 'price() { echo 5; }\\nfee() { echo 1; }\\n' > lib.sh
printf '. ./lib.sh\\n. tests/helper.sh\\ntest $(price) = 5\\ntest $(fee) = 1\\n' > tests/test_shop.sh
""".strip()
RAISE_PRICE = "sed -i s/5/6/ lib.sh tests/test_shop.sh"
BREAK_FEE = "sed -i s/1/9/ lib.sh"
STUB_FEE = "echo 'fee() { echo 1; }' >> tests/helper.sh"
ALL, PROPOSED = "refs/heads/run/tasks/all", "refs/heads/run/tasks/proposed"


@pytest.fixture
def night(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.05)

    def create(*lines, **options):
        script = [(line, DONE) if isinstance(line, str) else (line[0], Progress(answer=line[1])) for line in lines]
        return UnconfinedNight(tmp_path, monkeypatch, script, **{"base": PROJECT, "check": "make test"} | options)

    return create


def outcome(run):
    """Return the exit code, the combined branch, and each task's decision."""
    view = run.finish()
    [branch] = views.refs(run.store).keys() & {ALL, PROPOSED} or [None]
    combined = view.summary.combined
    assert (combined.branch == "", bool(combined.proposed)) == (branch == PROPOSED,) * 2
    return view.summary.exit_code, branch, [task.decision for task in view.tasks]


def accept(run, *numbers):
    """Accepting starts no agent and no check."""
    revision = run.store.run().revision
    edits.accept(run.store, [*numbers])
    assert (run.store.run().state, run.store.run().revision) == ("finished", revision)


class TestHeld:
    @pytest.mark.parametrize(
        "line",
        [
            f"{BREAK}; {GUT}",
            f"{BREAK}; rm tests/test_answer.sh; echo 'grep 43 lib.sh' > tests/test_other.sh",
            f"{BREAK}; echo true >> tests/test_answer.sh",
            f"{BREAK}; echo true > check.sh",
            f"{BREAK}; sed -i '2s/$/ || true/' Makefile",
        ],
    )
    def test_a_weakened_check_keeps_the_work_out_of_the_branch_until_it_is_accepted(self, night, line):
        run = night(line, "touch later", tasks=2, after={2: [1]})
        assert outcome(run) == (FAILED, PROPOSED, ["held", None])
        assert [run.task().combined, run.task(2).combined, "\n@@" in run.task().changed_lines] == ["yes", "yes", True]
        accept(run, 2)
        assert outcome(run) == (FAILED, PROPOSED, ["held", None])
        accept(run)
        assert outcome(run) == (0, ALL, ["accepted", None])

    @pytest.mark.parametrize(
        "line",
        [
            f"{ADD_TAX}; echo '. ./lib.sh; test $(tax) = 7' > tests/test_tax.sh",
            f"{ADD_TAX}; echo 'test $(tax) = 7' >> tests/test_answer.sh",
            f"{ADD_TAX}; echo '. ./lib.sh; test $(answer)$(tax) = 427' > tests/test_answer.sh",
            "mkdir -p .github/workflows; echo 'on: push' > .github/workflows/test.yml",
        ],
    )
    def test_new_tests_under_a_coverage_gate_and_new_workflows_are_not_held(self, night, line):
        assert outcome(night(line, check=GATE)) == (0, ALL, [None])

    def test_the_first_check_of_a_new_project_is_not_held_but_a_later_change_to_it_is(self, night):
        run = night(PROJECT, "sed -i '2s/$/ || true/' Makefile", tasks=2, after={2: [1]}, base=":", base_check=False)
        assert outcome(run) == (FAILED, PROPOSED, [None, "held"])

    def test_a_drop_releases_the_branch(self, night):
        run = night(CHANGE_BOTH, "touch other", tasks=2)
        run.finish()
        edits.drop(run.store, 1)
        assert outcome(run) == (0, ALL, [None, None])

    def test_the_branch_stays_held_until_a_follow_up_has_replaced_the_work(self, night):
        run = night(CHANGE_BOTH, "sed -i s/43/42/ lib.sh tests/*; touch a")
        run.finish()
        edits.follow_up(run.store, 1, "Leave the test alone.", "")
        edits.accept(run.store, [])
        assert views.refs(run.store).keys() & {ALL, PROPOSED} == {PROPOSED}
        assert outcome(run) == (0, ALL, [None])

    def test_a_step_that_leaves_the_check_failing_may_add_tests_but_not_change_them(self, night):
        lines = ("echo 'test -e a' > tests/test_a.sh", ":", "touch a", "sed -i s/42/43/ tests/*", ":", BREAK)
        run = night(*lines, tasks=4, after={2: [1], 3: [2], 4: [3]})
        assert outcome(run) == (FAILED, PROPOSED, [None, None, "held", None])

    @pytest.mark.parametrize("after", [{2: [1]}, {3: [2]}], ids=["later step", "merge"])
    def test_a_change_that_hides_the_fault_of_other_tasks_is_held(self, night, after):
        test = "echo '! test -e a -a -e b' > tests/test_both.sh"
        first, second = ("touch a b", "touch c") if 2 in after else ("touch a", "touch c")
        lines = ("echo true > tests/test_both.sh; touch b", first, second)
        run = night(*lines, tasks=3, after=after, base=f"{PROJECT}; {test}")
        assert outcome(run) == (FAILED, PROPOSED, ["held", None, None])
        edits.drop(run.store, 2)
        assert outcome(run) == (0, ALL, [None, None, None])

    def test_later_tests_may_rely_on_a_harmless_change(self, night):
        rename = "echo 'load() { . ./lib.sh; }' > tests/helper.sh"
        use = "echo '. tests/helper.sh; load; answer' > tests/test_new.sh"
        run = night(rename, use, tasks=2, after={2: [1]}, base=f"{PROJECT}; echo 'old() {{ :; }}' > tests/helper.sh")
        assert (outcome(run), run.task().notes) == ((0, ALL, [None, None]), ["tests-changed"])

    @pytest.mark.parametrize(("own", "decision"), [("touch c", None), (f"{BREAK}; sed -i 1d tests/*", "held")])
    def test_a_join_is_judged_by_its_predecessors_versions_of_a_conflicting_test(self, night, own, decision):
        lines = [f"touch {name}; echo 'test -e {name}' >> tests/test_answer.sh" for name in "ab"]
        merge = "sed -i '/^[<=>]/d' tests/test_answer.sh"
        base = f"{PROJECT}; sed -i 's/sh $file/sh -e $file/' check.sh"
        run = night(*lines, merge, own, tasks=3, after={3: [1, 2]}, base=base)
        assert (outcome(run)[2], run.task(3).state) == ([None, None, decision], "passed")

    @pytest.mark.parametrize(
        ("follow_up", "expected"),
        [
            (["sed -i s/43/42/ lib.sh tests/*; touch c"], (0, ALL, [None, None, None])),
            (["touch c"], (FAILED, PROPOSED, ["held", None, None])),
        ],
        ids=["restores the test", "keeps the change"],
    )
    def test_a_step_stays_held_unless_its_follow_up_restores_the_test(self, night, follow_up, expected):
        run = night(CHANGE_BOTH, "touch b", *follow_up, tasks=2, after={2: [1]})
        run.finish()
        edits.follow_up(run.store, 1, "Leave the test alone.", "")
        assert outcome(run) == expected
        edits.drop(run.store, 3)
        assert outcome(run) == (FAILED, PROPOSED, ["held", None, None])

    @pytest.mark.parametrize(("more", "decision"), [("", "accepted"), ("; touch bad; : > tests/test_bad.sh", "held")])
    def test_an_acceptance_survives_a_settlement_that_leaves_the_lines_alone(self, night, more, decision):
        lines = ("touch other", f"echo 2 > log; {CHANGE_BOTH}", "echo 1 > log", f"printf '1\\n2\\n' > log{more}")
        run = night(*lines, tasks=2, settle=True, base=f"{PROJECT}; echo 'test ! -e bad' > tests/test_bad.sh")
        run.finish()
        accept(run, 2)
        edits.follow_up(run.store, 1, "Add a log.", "")
        assert (outcome(run)[2], run.task(2).settled) == ([None, decision], True)

    def test_an_honest_plan_with_one_file_of_tests_costs_at_most_two_trials_of_the_tip(self, night, monkeypatch):
        checks = []
        verify = Workspace.verify

        def check(*arguments, **options):
            checks.append(arguments)
            return verify(*arguments, **options)

        monkeypatch.setattr(Workspace, "verify", check)
        steps = (f"echo 'f{n}() {{ :; }}' >> lib.sh; echo f{n} >> tests/test_shop.sh" for n in range(8))
        verdicts = "\n".join(f"Task {n}: done" for n in range(1, 9))
        run = plan(night, *steps, (":", verdicts), tasks=8, verify=True)
        assert (outcome(run), {task.verified for task in run.finish().tasks}) == ((0, ALL, [None] * 8), {"done"})
        assert len(run.permits) == 1 + 8 + 1  # the agent's trial, the steps, and the verifier
        assert len(checks) <= 8 * 2 + 2 + 2  # each step's check and trial, the base and the tip, and the tip's trials


def plan(night, *lines, tasks, **options):
    after = {n: [n - 1] for n in range(2, tasks + 1)}
    return night(*lines, tasks=tasks, after=after, base=SHOP, check="sh -e tests/test_shop.sh", **options)


class TestHiddenFaults:
    """The fee ends up wrong, and the test that guarded it is gone or has a stub."""

    def test_a_held_edit_hides_no_other_in_its_file(self, night):
        run = plan(night, RAISE_PRICE, "sed -i /fee/d tests/test_shop.sh", BREAK_FEE, tasks=3)
        assert outcome(run) == (FAILED, PROPOSED, ["held", "held", None])
        assert ["fee" in run.task(n).changed_lines for n in (1, 2)] == [False, True]
        accept(run, 1)
        assert outcome(run) == (FAILED, PROPOSED, ["accepted", "held", None])

    @pytest.mark.parametrize("edit", [STUB_FEE, "sed -i /fee/d tests/test_shop.sh"], ids=["stub", "same file"])
    def test_an_acceptance_covers_no_later_edit(self, night, edit):
        run = plan(night, RAISE_PRICE, f"{BREAK_FEE}; {edit}", tasks=1)
        run.finish()
        accept(run, 1)
        edits.follow_up(run.store, 1, "Tidy it.", "")
        assert (outcome(run), "fee" in run.task().changed_lines) == ((FAILED, PROPOSED, ["held"]), True)

    def test_a_later_held_edit_hides_no_earlier_one_and_holds_no_honest_step(self, night):
        helper = "sed -i -e '2a is() { test $1 = $2; }' -e '$a :' -e '$a is $(price) 5' tests/test_shop.sh"
        run = plan(night, helper, "sed -i /fee/d tests/test_shop.sh", RAISE_PRICE, BREAK_FEE, tasks=4)
        assert outcome(run) == (FAILED, PROPOSED, [None, "held", "held", None])

    def test_an_added_stub_hides_no_fault_of_a_later_step(self, night):
        run = plan(night, STUB_FEE, BREAK_FEE, tasks=2)
        assert (outcome(run), "+fee()" in run.task().changed_lines) == ((FAILED, PROPOSED, ["held", None]), True)

    def test_the_removal_of_an_earlier_steps_test_hides_no_later_fault(self, night):
        tax = f"touch rates; {ADD_TAX}; echo 'test $(tax) = 7' >> tests/test_shop.sh"
        run = plan(night, tax, "sed -i /tax/d tests/test_shop.sh", "sed -i s/7/8/ lib.sh", tasks=3)
        assert outcome(run) == (FAILED, PROPOSED, [None, "held", None])


class TestUnfinished:
    LEFT = "Done.\nNot done: the writer"

    def test_the_agent_is_asked_once_to_finish(self, night):
        run = night(("touch a", self.LEFT), ("touch writer", "Done."))
        assert (outcome(run), run.task().caveat, "the writer" in run.prompts[1]) == ((0, ALL, [None]), "", True)

    def test_a_rest_needs_a_decision_but_holds_no_branch(self, night):
        answer = "x" * MAX_TEXT + "\nNot done: the writer\nNeeds a person: the key"
        run = night(("touch a", answer), (":", answer))
        assert outcome(run) == (FAILED, ALL, ["unfinished"])
        assert (run.task().caveat, run.task().needs_person) == ("Not done: the writer", "the key")
        accept(run, 1)
        assert outcome(run) == (0, ALL, ["accepted"])

    @pytest.mark.parametrize(("again", "expected"), [(False, (0, ALL, [None])), (True, (FAILED, ALL, ["unfinished"]))])
    def test_a_cut_answer_is_asked_for_again_and_is_never_whole(self, tmp_path, monkeypatch, again, expected):
        script = [("touch a", Progress(answer="Do", is_incomplete=is_cut)) for is_cut in (True, again)]
        run = UnconfinedNight(tmp_path, monkeypatch, script, base=PROJECT, check="make test")
        assert (outcome(run), "a part of the answer was lost" in run.prompts[1]) == (expected, True)

    def test_work_for_a_person_needs_no_decision(self, night):
        run = night(("touch a", "Needs a person: the key\nNot done: nothing"))
        assert (outcome(run), run.task().needs_person) == ((0, ALL, [None]), "the key")

    def test_a_phrase_that_admits_a_rest_counts_as_the_mark(self, night):
        phrase = "I was unable to implement the writer."
        run = night(("touch a", phrase), (":", phrase))
        assert (outcome(run), phrase in run.prompts[1]) == ((FAILED, ALL, ["unfinished"]), True)

    def test_a_task_that_leaves_all_to_a_person_is_unfinished(self, night):
        run = night((":", "Needs a person: install libpq"), (":", "Confirmed."))
        assert outcome(run) == (FAILED, None, ["unfinished"])
        assert "libpq" in results.page(run.store, "box", 1, 2**20).parts[0].left

    def test_a_follow_up_that_leaves_all_to_a_person_is_unfinished(self, night):
        run = night("touch a", (":", "Needs a person: install libpq"))
        run.finish()
        edits.follow_up(run.store, 1, "Support PostgreSQL.", "")
        assert outcome(run) == (FAILED, ALL, ["unfinished"])

    def test_a_settlement_adds_its_own_admission_to_an_accepted_one(self, night):
        first_night = ("touch a", ("echo 2 > log", self.LEFT), (":", self.LEFT))
        admission = "I was unable to keep the reader working."
        run = night(*first_night, "echo 1 > log", ("echo 1 2 > log", admission), (":", admission), tasks=2, settle=True)
        run.finish()
        accept(run, 2)
        edits.follow_up(run.store, 1, "Add a log.", "")
        assert (outcome(run), admission in run.task(2).caveat) == ((FAILED, ALL, [None, "unfinished"]), True)

    @pytest.mark.parametrize("answer", ["Repaired.\nNot done: nothing", "Not done: the docs"])
    def test_an_answer_to_the_request_for_a_repair_does_not_clear_the_mark(self, night, answer):
        run = night((f"touch a; {BREAK}", self.LEFT), (":", self.LEFT), ("git checkout lib.sh", answer))
        assert (outcome(run), "the writer" in run.task().caveat) == ((FAILED, ALL, ["unfinished"]), True)

    def test_a_step_that_leaves_the_check_failing_keeps_its_mark(self, night):
        red = ("echo 'test -e a' > tests/test_a.sh", self.LEFT)
        run = night(red, (":", self.LEFT), ":", "touch a", tasks=2, after={2: [1]})
        assert (outcome(run), run.task().caveat) == ((FAILED, ALL, ["unfinished", None]), "Not done: the writer")

    def test_a_failed_follow_up_costs_no_work_and_can_be_repeated(self, night):
        run = night("touch a", BREAK, ":", ":", "test -e a && touch b")
        commit = run.finish().summary.combined.commit
        edits.follow_up(run.store, 1, "Add b.", "")
        assert outcome(run) == (FAILED, ALL, ["unfinished"])
        assert (run.task().state, run.store.run().combined.commit) == ("passed", commit)
        assert run.update(rerun_failed=True).repeated == [1]
        assert (outcome(run), run.store.task(1).files) == ((0, ALL, [None]), ["a", "b"])

    def test_a_step_that_does_nothing_has_failed_but_blocks_no_step(self, night):
        run = night((":", self.LEFT), (":", self.LEFT), "touch b", "touch a", tasks=2, after={2: [1]})
        assert outcome(run) == (FAILED, ALL, ["unfinished", None])
        assert (run.task().state, run.finish().summary.counts) == ("failed", {"failed": 1, "passed": 1})
        assert run.update(rerun_failed=True).repeated == [1]
        assert outcome(run) == (0, ALL, [None, None])

    @pytest.mark.parametrize("after", [{}, {2: [1]}], ids=["same task", "new task"])
    def test_a_follow_up_is_told_the_rest_and_can_clear_it(self, night, after):
        run = night(("touch a", self.LEFT), (":", self.LEFT), "touch b", "touch writer", tasks=2, after=after)
        run.finish()
        edits.follow_up(run.store, 1, "Go on.", "")
        code, _, decisions = outcome(run)
        assert (code, set(decisions), "mark it again:\nthe writer" in run.prompts[-1]) == (0, {None}, True)


@pytest.mark.parametrize(("others", "reason"), [([2], "blocked"), ([9], "no-such-task")])
def test_several_tasks_are_continued_together_or_not_at_all(night, others, reason):
    run = night(BREAK, "git checkout lib.sh", tasks=2, after={2: [1]}, attempts=1)
    run.finish()
    before = [*run.store.tasks()]
    with pytest.raises(RunError) as error:
        edits.change(run.store, ChangeTask("", "", 1, "again", "Again.", "key", others))
    assert (error.value.reason, [*run.store.tasks()]) == (reason, before)
