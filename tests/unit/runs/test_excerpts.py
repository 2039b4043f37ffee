"""The line that the review quotes from an answer or from a check."""

import pytest

from fleettrio.runs.model.excerpts import NEEDS_PERSON, NOT_DONE, caveat_in, failure_in, marked


@pytest.mark.parametrize(
    ("before", "caveat", "after"),
    [
        ("Added the rule. ", "I was unable to finish the rest.", " It is a stub."),
        ("Done.\n- ", "", ""),
        ("Done.\n", "- T009 (publish) needs a person: I did not do it", "\n- T010 is done"),
        ("Done.\nNeeds a person: the release.", "", ""),
        ("", "Failed: no such function exists.", ""),
        ("Done.\nNot done: nothing.\nFailed: 0", "", ""),
        ("I did not change the API. A request that failed: see the log. Users cannot log in twice.", "", ""),
    ],
)
def test_an_answer_admits_to_unfinished_work(before, caveat, after):
    assert caveat_in(before + caveat + after) == caveat


def test_a_heading_is_quoted_with_its_first_item():
    assert caveat_in("Done.\nFailed:\n- the docs\n- the tests") == "Failed: - the docs"


@pytest.mark.parametrize(
    ("answer", "left", "for_person"),
    [
        ("Done.\n\n**Not done:** the linter.\nThe rest works.", "the linter.", ""),
        ("1. Not done: a\r\n- **not done**: b\r\nNeeds a person: c\r\n", "a\nb", "c"),
        ("Not done:\n- the docs\n- the tests\n\nThe rest works.", "- the docs\n- the tests", ""),
        ("## Not done\n\n- the docs\n## Needs a person\n- the key", "- the docs", "- the key"),
        ("Not done:\nNeeds a person: the key", "", "the key"),
        ("Not done: nothing was tested", "nothing was tested", ""),
        ("Not done: none of the docs", "none of the docs", ""),
        *((f"Not done:{rest}", "", "") for rest in ("", " -", " Nothing.", " none (all works)", " N/A", "\n- None")),
        ("> Not done: the docs\nThat is done now. It was not done: I forgot.\nNot done yet is wrong.", "", ""),
    ],
)
def test_a_mark_counts_at_the_start_of_a_line_and_with_some_content(answer, left, for_person):
    assert (marked(answer, NOT_DONE), marked(answer, NEEDS_PERSON)) == (left, for_person)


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
