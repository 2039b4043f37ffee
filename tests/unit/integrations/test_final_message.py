"""An answer that Claude Code continues after the token limit is rebuilt from its records, as observed in 2.1.358."""

import json

import pytest

from fleettrio._util.answers import MAX_BODY_BYTES, fit_answer
from fleettrio.integrations.harnesses.final_message import whole_output

NOW = 1_800_000_000


def record(kind, content, at="2027-01-15T07:59:59Z", extra=(), **message):
    return {"type": kind, "timestamp": at, "message": {"content": content, **message}, **dict(extra)}


def said(text, message_id, stop="end_turn", **fields):
    return record("assistant", [{"type": "text", "text": text}], id=message_id, stop_reason=stop, **fields)


def transcript_of(records):
    return b"cut line\n" + b"".join(json.dumps(one).encode() + b"\n" for one in records)


PROMPT, RESULT = record("user", "task"), record("user", [{"type": "tool_result", "content": "ok"}])
GO_ON = record("user", "Output token limit hit. Resume directly")
CUT, REST = said("Do not merge. ", "1", "max_tokens"), said("Tests pass.", "2")
WHOLE = "Do not merge. Tests pass."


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
        pytest.param([CUT, GO_ON, REST, record("user", "next", at="2027-01-15T08:00:01Z")], WHOLE, id="saved event"),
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
