"""An answer that Claude Code continues after the token limit is rebuilt from its records, as observed in 2.1.358."""

import pytest

from fleettrio._util.answers import MAX_BODY_BYTES, fit_answer, has_omission
from fleettrio.integrations.harnesses.final_message import whole_output
from tests.support.claude_transcripts import CUT, GO_ON, PROMPT, REST, RESULT, WHOLE, record, said, transcript_of

NOW = 1_800_000_000


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        pytest.param([PROMPT, CUT, GO_ON, REST], WHOLE, id="continued"),
        pytest.param(
            [PROMPT, CUT, GO_ON, said("Tests ", "2"), said("pass.", "2")], WHOLE, id="continued in two blocks"
        ),
        pytest.param([PROMPT, CUT, GO_ON], WHOLE, id="the rest is not recorded yet"),
        pytest.param([PROMPT, said("Do not merge. ", "2"), REST], WHOLE, id="two blocks of one message"),
        pytest.param([PROMPT, CUT, GO_ON, said("x", "3", extra={"isSidechain": True}), REST], WHOLE, id="subagent"),
        pytest.param([PROMPT, CUT, GO_ON, REST, record("user", "next", at="2027-01-15T08:00:01Z")], WHOLE, id="saved"),
        pytest.param([PROMPT, CUT, GO_ON, RESULT, REST], "Tests pass.", id="a tool call between"),
        pytest.param([CUT, PROMPT, REST], "Tests pass.", id="an earlier turn"),
        pytest.param([PROMPT, said("Private.", "1"), REST], "Tests pass.", id="continued by a hook"),
        pytest.param([PROMPT, said("Private.", "1")], None, id="the transcript lags"),
        pytest.param([PROMPT, said("x" * (MAX_BODY_BYTES + 1), "1")], None, id="it lags behind a very long answer"),
        pytest.param([PROMPT, said("Private. Tests pass.", "1")], None, id="it lags behind the same last words"),
        pytest.param([[], {"type": "assistant"}, record("assistant", 7)], "Tests pass.", id="unknown records"),
    ],
)
def test_whole_output(records, expected):
    assert whole_output(transcript_of(records), NOW, "Tests pass.") == expected


@pytest.mark.parametrize(
    ("records", "is_marked"), [([GO_ON, REST], True), ([CUT, GO_ON, REST], True), ([REST], False)], ids=range(3)
)
def test_continued_answer_is_marked_if_the_tail_lacks_its_prompt(records, is_marked):
    whole = whole_output(transcript_of(records), NOW, "Tests pass.")
    assert (has_omission(whole.encode()), whole.endswith("Tests pass.")) == (is_marked, True)


@pytest.mark.parametrize(("stop", "is_marked"), [("pause_turn", True), ("a_new_reason", True), (None, False)])
def test_answer_is_marked_if_its_response_may_have_ended_early(stop, is_marked):
    whole = whole_output(transcript_of([PROMPT, said("Tests pass.", "1", stop)]), NOW, "Tests pass.")
    assert (has_omission(whole.encode()), whole.startswith("Tests pass.")) == (is_marked, True)


def as_the_hook_cuts(text):
    return fit_answer(text.encode(), MAX_BODY_BYTES).decode()


@pytest.mark.parametrize("letter", ["x", "\N{SNOWMAN}"])
def test_output_that_the_hook_has_cut_gets_its_beginning(letter):
    rest = letter * (2 * MAX_BODY_BYTES // len(letter.encode()))
    transcript = transcript_of([PROMPT, CUT, GO_ON, said(rest, "2")])
    is_whole = whole_output(transcript, NOW, as_the_hook_cuts(rest)) == "Do not merge. " + rest
    assert is_whole


def test_output_that_the_hook_has_cut_is_not_replaced_by_an_earlier_answer():
    long = "x" * 2 * MAX_BODY_BYTES
    transcript = transcript_of([PROMPT, said("Earlier. " + long, "1")])
    assert not whole_output(transcript, NOW, as_the_hook_cuts(long))


def test_answer_of_many_long_pieces_keeps_its_beginning_in_bounded_memory():
    pieces = [said(letter * MAX_BODY_BYTES, letter, "max_tokens") for letter in "abcdefg"]
    whole = whole_output(transcript_of([PROMPT, *pieces, REST]), NOW, "Tests pass.")
    assert (whole.count("a", 0, MAX_BODY_BYTES), len(whole) < 5 * MAX_BODY_BYTES) == (MAX_BODY_BYTES, True)
