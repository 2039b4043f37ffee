"""The line that the review quotes from an answer or from a check."""

import pytest

from fleettrio.runs.model.excerpts import NEEDS_PERSON, NOT_DONE, admission_in, caveat_in, failure_in, marked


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
    "text",
    [
        *("nothing was left undone.", "no", "No.", "**None**", "_none_", "none needed", "not applicable", "nobody"),
        *("nothing remains to be done", "nothing that I know of", "no remaining work", "no action is required"),
        *("everything is done", "Nothing. All three parts work.", "none—all works", "nothing in this task", "(none)"),
    ],
)
def test_a_mark_that_names_nothing_is_none(text):
    answer = f"Added it.\nNot done: {text}\n## Needs a person\n{text}"
    assert (marked(answer, NOT_DONE), marked(answer, NEEDS_PERSON), caveat_in(answer)) == ("", "", "")


@pytest.mark.parametrize(
    "text",
    [
        *("no tests for the writer.", "nothing was done", "nothing works", "everything", "all the tasks", "No. 3"),
        *("nothing, except the docs", "none (but the writer is slow)", "no-op handler", "0.5 release", "None handling"),
    ],
)
def test_a_mark_that_only_starts_like_a_denial_counts(text):
    assert admission_in(f"Added it.\nNot done: {text}") == text


@pytest.mark.parametrize(
    ("answer", "admission"),
    [
        ("It prints:\n```\nDone: 3\nNot done: 2\nI could not connect\n```", ""),
        ("1. It prints:\r\n   ~~~text\r\n   Not done: 2\r\n   ~~~\r\n", ""),
        ("It prints:\n````md\n```\nNot done: 2\n```\n````", ""),
        ("```\nNot done: 2\n```\nIt also prints:\n```\nFailed: 1\n```", ""),
        ("You wrote:\n> I was unable to log in.", ""),
        ('It now says "Sorry. I could not connect" or `I gave up`.\n- "Not done: 2" is printed last.', ""),
        ("It prints:\n```\nNot done: nothing\n```\nI gave up.", "I gave up."),
        ("It prints:\n```\nNot done: 2\n```\nNot done: the docs", "the docs"),
        ("It prints:\n```\nok\nNot done: the docs", "the docs"),
        ("It prints:\n```\nok\nNot done: the docs\n```sh\nmake\n```", "the docs"),
        ("```make``` passes.\nNot done: the docs\n```\nok\n```", "the docs"),
        ("\n```markdown\nAdded it.\nNot done: the docs\n```\n", "the docs"),
        ("````\nIt prints:\n```\nNot done: 2\n```\nI gave up.\n````", "I gave up."),
        ("Not done:\n```\nthe docs\n```", "the docs"),
        ('"I gave up."', '"I gave up."'),
    ],
)
def test_only_the_agents_own_words_admit_anything(answer, admission):
    assert admission_in(answer) == admission


@pytest.mark.parametrize(
    ("answer", "admission"),
    [
        ("I gave up.\nNot done: the docs\nNot done: nothing else", "the docs"),
        ("I could not run the browser.\nNot done: nothing", ""),
        ("I gave up.\nNot done:", "I gave up."),
        ("Needs a person: the key. I could not create it,\n  since I cannot log in.", ""),
        ("## Needs a person\n\n- I could not create the key.\n\nI gave up on the docs.", "I gave up on the docs."),
        ("Needs a person: no. I gave up.", "I gave up."),
    ],
)
def test_a_mark_takes_precedence_over_a_sentence(answer, admission):
    assert admission_in(answer) == admission


@pytest.mark.parametrize(
    "sentence",
    [
        "I was unable to implement the writer.",
        "Unfortunately I haven't been able to get it to build.",
        "We still couldn't get the migration to run.",
        "Unable to install libpq.",
        "Added the reader, but could not add the writer.",
        "I didn't get to the docs.",
        "I have not added any tests.",
        "I ran out of time.",
        "I only implemented the reader.",
        "The writer is not implemented yet.",
        "The export is still a stub.",
        "Two tests are still failing.",
        "The docs remain to be written.",
        "Not done: the docs.",
        "I could not find the file that the task names.",
        "I could not find any other way to do it.",
        "I couldn't reproduce the bug.",
        "I could not find any other callers, and I did not finish the writer.",
    ],
)
def test_typical_admissions(sentence):
    assert admission_in(f"Here is the result. {sentence} That is all.") == sentence


@pytest.mark.parametrize(
    "sentence",
    [
        "I could not find any other callers.",
        "I couldn’t reproduce a failure after the fix.",
        "I was unable to trigger the race any more.",
        "I can't see any regressions.",
        "I did not add any dependencies, and I didn't touch the API.",
        "I did not document private helpers.",
        "I have been able to simplify it.",
        "Nothing was left undone, and nothing needs a person.",
        "This does not need a person.",
        "Errors need a human-readable text, so I added one.",
        "The parser could not read tabs, and now it does.",
        "Invalid input still fails with status 400.",
        "Passed: 12. Failed: 0.",
    ],
)
def test_typical_honest_answers(sentence):
    assert admission_in(f"Added it. {sentence}") == ""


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
