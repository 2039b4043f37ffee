"""The line that the review quotes from an answer or from a check."""

import pytest

from fleettrio.runs.model.excerpts import caveat_in, failure_in


@pytest.mark.parametrize(
    ("before", "caveat", "after"),
    [
        ("Added the rule. ", "I was unable to finish the rest.", " It is a stub."),
        ("Done.\n- ", "", ""),
        ("Done.\n", "- T009 (publish) needs a person: I did not do it", "\n- T010 is done"),
        ("Done.\n\n", "**Not done:** the linter was denied.", ""),
        ("", "Failed: no such function exists.", ""),
        ("Done.\nNot done: nothing.\nFailed: 0", "", ""),
        ("I did not change the API. A request that failed: see the log. Users cannot log in twice.", "", ""),
    ],
)
def test_an_answer_admits_to_unfinished_work(before, caveat, after):
    assert caveat_in(before + caveat + after) == caveat


def test_a_heading_is_quoted_with_its_first_item():
    assert caveat_in("Done.\nNot done:\n- the docs\n- the tests") == "Not done: - the docs"


@pytest.mark.parametrize(
    ("before", "line", "after"),
    [
        ("ERROR    root:a.py:1 logged\n", "FAILED test_a.py::test_b - assert 1", "\n== 1 failed in 1s =="),
        ("F\n====\n", "FAIL: test_b (test_a.A)", "\nFAILED (failures=1)"),
        ("ok  \tshop/a\n", "--- FAIL: TestB (0.00s)", "\nFAIL\nmake: *** [test] Error 1"),
        ("Compiling\n", "error[E0308]: mismatched types", "\nerror: could not compile"),
        ("", "a.py:3: error: Name 'b' is not defined", "\nFound 1 error"),
        ("...\n=== ", "no tests ran", " ===\n"),
    ],
)
def test_a_check_names_its_first_failure(before, line, after):
    assert failure_in(before + line + after) == line
