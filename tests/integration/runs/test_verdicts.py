"""A verdict is that of a fresh clone, by a check that can fail and that the task has not weakened."""

import pytest

from fleettrio.errors import FAILED
from fleettrio.runs.host import edits, views
from fleettrio.runs.model import prompts
from fleettrio.runs.runner import base_check
from fleettrio.runs.runner.agents import Progress
from tests.support.nights import DONE, UnconfinedNight

PROJECT = """
mkdir tests; echo 'answer() { echo 42; }' > lib.sh
echo '. ./lib.sh; test $(answer) = 42' > tests/test_answer.sh
echo 'for file in tests/test_*.sh; do sh $file || exit; done' > check.sh
""".strip()
CHECK = "sh check.sh"
BREAK = "sed -i s/42/43/ lib.sh"


@pytest.fixture
def night(tmp_path, monkeypatch):
    def create(*lines, **options):
        script = [(line, DONE) if isinstance(line, str) else line for line in lines]
        return UnconfinedNight(tmp_path, monkeypatch, script, **options)

    return create


@pytest.fixture
def log(tmp_path):
    (tmp_path / "log").touch()
    return tmp_path / "log"


def fails_at(log, *calls):
    return f"echo >> {log}; case $(wc -l < {log}) in {'|'.join(map(str, calls))}) exit 1;; esac"


def outcomes(view):
    return [(task.state, task.combined, task.notes) for task in view.tasks]


class TestNothingIsInherited:
    def test_a_check_has_no_output_of_an_earlier_one(self, night):
        lines = ("echo false > tests/test_new.sh", "", "", "touch a", "rm lib.sh", "", "")
        check = "mkdir -p build; cp -r *.sh tests build; cd build; sh check.sh"
        view = night(*lines, tasks=3, base=PROJECT, check=check).finish()
        assert [task.state for task in view.tasks] == ["check-failed", "passed", "check-failed"]

    @pytest.mark.parametrize(("warm", "kept"), [(False, 0), (True, 2)])
    def test_only_warm_checkouts_keep_ignored_files_and_never_the_combined_one(self, night, log, warm, kept):
        setup = f"test -d build && echo $PWD >> {log}; mkdir -p build; touch build/app"
        view = night("touch a", "touch b", tasks=2, setup=setup, check="true", warm=warm).finish()
        assert (view.summary.exit_code, len(log.read_text().split())) == (0, kept)

    def test_a_cache_outside_the_checkout_takes_its_files_for_new(self, night, tmp_path):
        stamp = f"{tmp_path}/built-$(stat -c %i-%.9Z README.md)"  # as uv decides whether to build an extension
        setup = f"test -e {stamp} || touch {stamp} app.out"
        lines = (f"test -e app.out && touch {name}" for name in "ab")
        view = night(*lines, tasks=2, setup=setup, check="test -e app.out").finish()
        assert outcomes(view) == [("passed", "yes", [])] * 2

    def test_a_set_up_that_works_once_on_a_machine_is_refused_unless_tear_down_undoes_it(self, night, tmp_path):
        setup = f"mkdir {tmp_path}/container"
        view = night(setup=setup).finish()
        assert (view.summary.state, view.summary.reason) == ("refused", "setup-error")

    def test_tear_down_follows_each_set_up_and_what_set_up_starts_lasts_until_then(self, night, tmp_path, log):
        setup = f"mkdir {tmp_path}/container || exit; sleep 600 & echo $! > pid.out"
        teardown = f"kill -0 $(cat pid.out) && rmdir {tmp_path}/container"
        line = "! grep -qs '^State:.[RS]' /proc/$(cat pid.out)/status && touch a"
        view = night(line, setup=setup, check="kill -0 $(cat pid.out)", teardown=teardown).finish()
        assert (view.summary.exit_code, view.warnings, (tmp_path / "container").exists()) == (0, [], False)

    def test_set_ups_and_checks_of_two_agents_never_overlap(self, night, tmp_path, log):
        check = f"sleep 0.2; rmdir {tmp_path}/port"
        run = night(
            *["mktemp task-XXXXXX"] * 4,
            tasks=4,
            profiles=("claude", "claude"),
            setup=f"mkdir {tmp_path}/port || echo collision >> {log}",
            check=check,
            teardown=f"rm -rf {tmp_path}/port",
        )
        view = run.finish()
        assert (outcomes(view), log.read_text()) == ([("passed", "yes", [])] * 4, "")
        assert len({task.agent for task in view.tasks}) == 2

    @pytest.mark.parametrize(("call", "notes"), [(2, [["flaky"], []]), (4, [[], ["flaky"]])], ids=["task", "merge"])
    def test_one_failure_convicts_no_task(self, night, log, call, notes):
        view = night("touch a", "touch b", tasks=2, check=fails_at(log, call)).finish()
        assert outcomes(view) == [("passed", "yes", each) for each in notes]

    @pytest.mark.parametrize(("failure", "state", "checks"), [("false", "check-failed", 2), ("sleep 60", "failed", 1)])
    def test_a_failure_is_repeated_once_but_not_a_timeout_or_an_unchanged_repair(
        self, night, log, failure, state, checks
    ):
        run = night("touch a", "", "", check=f"echo >> {log}; {failure}", idle_timeout_s=1)
        run.work()
        assert (run.task().state, log.read_text().count("\n"), len(run.prompts)) == (state, checks, 3)


class TestCombining:
    def test_many_culprits_cost_few_checks_and_a_drop_repeats_only_the_last(self, night, log):
        lines = ["touch a0", *(f"touch {'ab'[n % 2]}{n}" for n in range(1, 12))]
        run = night(*lines, tasks=12, check=f"echo >> {log}; ! (ls a* && ls b*)")
        view = run.finish()
        assert [task.combined for task in view.tasks] == ["yes", "breaks-check"] * 6
        before = log.read_text().count("\n")
        assert before <= 1 + 12 + 12 + 6 + 4  # the base, each task, each merge, each culprit again, and one bisection
        edits.drop(run.store, 12)
        assert run.finish().summary.combined.check == "passed"
        assert log.read_text().count("\n") - before <= 4

    def test_a_stored_pass_does_not_replace_the_last_check(self, night, tmp_path):
        run = night("touch a", "touch b", tasks=2, check=f"! test -e b -a -e {tmp_path}/changed")
        run.finish()
        (tmp_path / "changed").touch()
        with run.store.editing_run() as stored:
            stored.enter("running")
        assert [task.combined for task in run.finish().tasks] == ["yes", "breaks-check"]


class TestTheCheckCanFail:
    @pytest.mark.parametrize(
        ("options", "can_fail", "refusal"),
        [
            ({"check": CHECK}, True, ""),
            ({"check": f"{CHECK} 2>&1 | tee test.out"}, True, ""),
            ({"check": f"source /dev/null && cd ../../../../../../shop && {CHECK}"}, False, "check-cannot-fail"),
            ({"check": f"{CHECK}; true"}, True, ""),
            ({"check": f"{CHECK} || true"}, False, "check-cannot-fail"),
            ({"check": f"{CHECK} || true", "setup": CHECK}, False, "check-cannot-fail"),
            ({"check": "test -e built.out", "setup": f"{CHECK} && touch built.out"}, True, ""),
            ({"check": f"{CHECK} || true", "setup": "false"}, False, "setup-error"),
            ({"check": f"seq 999999 | head -1 && {CHECK}"}, True, "check-hides-failure"),
            ({"check": CHECK, "setup": "cat missing | sh"}, True, "setup-hides-failure"),
            ({"check": f"{CHECK} | tee test.out", "base": f"{PROJECT}; {BREAK}"}, True, "check-hides-failure"),
            ({"check": f"{CHECK} | cat && false"}, True, "check-failed"),
            ({"check": f"(yes; {CHECK}) | head -1", "setup": "yes | head -1"}, True, ""),
            ({"check": "true", "base_check": False}, None, ""),
            ({"check": "true", "base": ":"}, None, ""),
        ],
    )
    def test_the_start_finds_out(self, night, options, can_fail, refusal):
        run = night("touch a", **{"base": PROJECT} | options)
        view = run.finish()
        assert (view.summary.state, view.summary.reason) == ("refused" if refusal else "finished", refusal)
        assert (view.summary.exit_code, view.check_can_fail) == (FAILED if refusal else 0, can_fail)
        assert (view.warnings, run.store.run().has_pipefail) == ([], True)

    def test_a_check_that_hangs_on_broken_sources_proves_nothing(self, night, monkeypatch):
        monkeypatch.setattr(base_check, "BROKEN_LIMIT_S", 0.3)
        view = night("touch a", base=PROJECT, check=f"{CHECK} || sleep 600").finish()
        assert (view.summary.exit_code, view.check_can_fail, view.warnings) == (0, None, [])

    def test_a_pipeline_keeps_the_failure_of_a_task(self, night):
        view = night(BREAK, "", "", base=PROJECT, check=f"{CHECK} | cat").finish()
        assert (view.shell, view.tasks[0].state) == ("bash", "check-failed")

    def test_a_pipeline_keeps_the_failure_of_set_up_and_of_tear_down(self, night):
        options = {"setup": "test ! -e broken | cat", "check": "true", "teardown": "false | cat"}
        view = night(*["touch broken"] * 6, **options).finish()
        assert (view.tasks[0].state, view.tasks[0].reason, len(view.warnings)) == ("failed", "setup-error", 1)

    def test_a_stored_run_keeps_its_shell(self, night):
        run = night("touch a", check='test "$0" = /bin/sh')
        run.work()
        assert run.task().state == "passed"


def test_a_task_has_a_note_only_if_it_changes_existing_tests_or_the_check(night):
    cases = {
        "touch a": (None, [], []),
        "echo true > tests/test_new.sh": (None, [], []),
        "echo 'test $(answer) != 0' >> tests/test_answer.sh": ("passed", [], []),
        f"{BREAK}; echo true >> tests/test_answer.sh": ("failed", ["needs-own-tests"], ["tests/test_answer.sh"]),
        f"{BREAK} tests/test_answer.sh": ("failed", ["needs-own-tests"], ["tests/test_answer.sh"]),
        f"{BREAK}; echo true > check.sh": ("failed", ["needs-own-tests", "check-changed"], ["check.sh"]),
        "echo true > check.sh": ("passed", ["check-changed"], ["check.sh"]),
        "echo true > tests/test_answer.sh": ("passed", ["tests-changed"], ["tests/test_answer.sh"]),
    }
    run = night(*cases, tasks=len(cases), base=PROJECT, check=CHECK)
    run.work()
    details = [views.detail(run.store, n) for n in run.store.numbers()]
    assert {each.task.state for each in details} == {"passed"}
    assert [(each.task.original_check, each.task.notes, each.task.tests_changed) for each in details] == [
        *cases.values()
    ]
    assert [bool(each.changed_lines) for each in details] == [False] * 3 + [True] * 5


class TestTheCommitIsTheWholeResult:
    @pytest.mark.parametrize(("reaction", "stale"), [("cp deps lock", []), ("", ["lock"])])
    def test_the_model_is_told_once_of_a_file_that_set_up_changes_only_on_its_commit(self, night, reaction, stale):
        options = {"base": "touch deps lock stamp", "setup": "cp deps lock; echo now > stamp", "check": "true"}
        run = night("echo new > deps", reaction, **options)
        [task] = run.finish().tasks
        assert (task.state, task.stale_files, run.prompts[1:]) == ("passed", stale, [prompts.stale_prompt(["lock"])])

    @pytest.mark.parametrize(
        ("during_checks", "at_end", "state", "files"),
        [
            (1, [], "passed", ["a", "late"]),
            (0, ["touch late"], "passed", ["a", "late"]),
            (0, ["touch broken"], "check-failed", ["a", "broken"]),
            (2, [], "failed", []),
        ],
    )
    def test_work_after_the_answer_is_checked_once_more(self, night, log, during_checks, at_end, state, files):
        write = f'echo >> {log}; test $(wc -l < {log}) -gt {during_checks} || echo >> "${{PWD%-check}}/late"'
        run = night("touch a", check=f"{write}; ! test -e broken")
        run.on_end = at_end
        run.work()
        task = run.store.task(1)
        assert (task.state, task.files, task.reason == "unclean") == (state, files, state == "failed")
        assert bool(task.kept) == (state == "failed")

    def test_a_stateless_agent_is_started_again_to_repair_late_work(self, night):
        run = night("touch a", "mv broken b", check="! test -e broken", stateless=True)
        run.on_end = ["touch broken"]
        run.work()
        assert (run.task().state, run.store.task(1).files, len(run.permits)) == ("passed", ["a", "b"], 2)

    def test_secrets_are_masked_in_what_the_review_shows(self, night):
        secret = "Xk9#mQ2$vL7@pR4!wZ"
        answer = Progress(answer=f"It is {secret}.", denied=[secret], questions=[secret])
        run = night(("touch a", answer), check="cat env.out", files={"env.out": f"DB_PASS='{secret}'\n"})
        run.work()
        assert (run.task().state, secret in str(views.detail(run.store, 1))) == ("passed", False)


class TestDoingNothing:
    QUESTION = ("", Progress(answer="Should I?"))

    @pytest.mark.parametrize(
        ("reaction", "state", "answer"),
        [
            ("", "no-change", "Should I?"),
            ("touch a", "unchecked", DONE.answer),
            (("", Progress(failure="worker-failed")), "failed", "Should I?"),
        ],
    )
    def test_an_answer_without_a_change_is_questioned_once(self, night, reaction, state, answer):
        run = night(self.QUESTION, reaction, attempts=1)
        run.work()
        assert (run.task().state, run.task().answer, run.prompts[1:]) == (state, answer, [prompts.NO_CHANGE])

    @pytest.mark.parametrize(("other", "code"), [(("", ""), FAILED), (("touch a",), 0)])
    def test_a_night_of_denials_without_any_change_is_no_success(self, night, other, code):
        view = night(("", Progress(answer="I cannot.", denied=["cat"])), "", *other, tasks=2).finish()
        assert (view.tasks[0].state, view.summary.exit_code) == ("no-change", code)

    def test_a_follow_up_without_a_change_leaves_a_task_failed(self, night):
        run = night(("", Progress(failure="worker-failed")), "", "", "", "", attempts=1)
        for _ in range(2):
            run.finish()
            edits.follow_up(run.store, 1, "Try again.", "")
        view = run.finish()
        assert (view.tasks[0].state, view.tasks[0].reason, view.summary.exit_code) == (
            "failed",
            "worker-failed",
            FAILED,
        )
