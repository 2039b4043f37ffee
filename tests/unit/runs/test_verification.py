"""A verifier's lines as models write them, and a test's name as test runners print it."""

from fleettrio.runs.audit.reports import failure_of_test, named_test
from fleettrio.runs.model.verification import claims_in

LINES = {
    "Task 1: done": ("", ""),
    "- **Task 1: done.**\r": ("", ""),
    "**Task 1:** `done`": ("", ""),
    "Task 1: gap: `tests/test_a.py::TestA::test_b[1]`: it: fails": (
        "`tests/test_a.py::TestA::test_b[1]`: it: fails",
        "test_b",
    ),
    "Task 1: gap: shop.Tests.test_b: no": ("shop.Tests.test_b: no", "test_b"),
    "Task 1: gap: test/strict.test.js: no": ("test/strict.test.js: no", "strict"),
    "Task 1: gap: rejects a .env file: no": ("rejects a .env file: no", "rejects a .env file"),
    "Task 1: gap: it is missing": ("it is missing", ""),
}
NOT_LINES = ("Task 1: done, except for a part", "Task 1: not done", "Task 2: done", "> Task 1: done", "Task N: done")
OUTPUTS = {
    "pytest -v": "t.py::test_good PASSED [ 50%]\nt.py::test_bad FAILED [100%]",
    "pytest": "test_good.py ..s  [ 50%]\ntest_bad.py .F  [100%]",
    "unittest -v": "test_good (t.T.test_good) ... ok\ntest_bad (t.T.test_bad) ... FAIL",
    "cargo": "test test_good ... ok\ntest test_bad ... FAILED",
    "go -v": "=== RUN   test_good\n--- PASS: test_good (0.00s)\n=== RUN   test_bad\n--- FAIL: test_bad (0.00s)",
    "jest": "  ✓ test_good (1 ms)\n  ✕ test_bad (2 ms)",
    "bats": "ok 1 test_good\nnot ok 2 test_bad",
    "tape": "# test_good\nok 1 should be equal\n# test_bad\nok 2 should be equal\nnot ok 3 should be equal",
}


def test_only_a_whole_line_about_an_own_task_is_a_verdict():
    read = {line: [(each.gap, named_test(each.gap)) for each in claims_in(f"Tried.\n{line}\n", [1])] for line in LINES}
    assert read == {line: [claim] for line, claim in LINES.items()}
    assert claims_in("\n".join(NOT_LINES), [1]) == []


def test_a_test_that_is_named_as_passing_shows_no_gap():
    tests = ("test_good", "test_bad", "test_ba", "")
    named = {runner: [test for test in tests if failure_of_test(output, test)] for runner, output in OUTPUTS.items()}
    assert named == {runner: ["test_bad"] for runner in OUTPUTS}
