"""An answer that Claude Code continues after the token limit is rebuilt from its records, as observed in 2.1.358."""

import json

import pytest

from fleettrio.integrations.harnesses.final_message import whole_output

NOW = 1_800_000_000


def record(kind, content, at="2027-01-15T07:59:59Z", extra=(), **message):
    return {"type": kind, "timestamp": at, "message": {"content": content, **message}, **dict(extra)}


def said(text, message_id, stop="end_turn", **fields):
    return record("assistant", [{"type": "text", "text": text}], id=message_id, stop_reason=stop, **fields)


PROMPT, RESULT = record("user", "task"), record("user", [{"type": "tool_result", "content": "ok"}])
GO_ON = record("user", "Output token limit hit. Resume directly")
CUT, REST = said("Do not merge. ", "1", "max_tokens"), said("Tests pass.", "2")
WHOLE = "Do not merge. Tests pass."


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        pytest.param([PROMPT, CUT, GO_ON, REST], WHOLE, id="continued"),
        pytest.param([PROMPT, CUT, GO_ON], WHOLE, id="the rest is not recorded yet"),
        pytest.param([PROMPT, said("Do not merge. ", "2"), REST], WHOLE, id="two blocks of one message"),
        pytest.param([PROMPT, CUT, GO_ON, said("x", "3", extra={"isSidechain": True}), REST], WHOLE, id="subagent"),
        pytest.param([CUT, GO_ON, REST, record("user", "next", at="2027-01-15T08:00:01Z")], WHOLE, id="saved event"),
        pytest.param([PROMPT, CUT, GO_ON, RESULT, REST], "Tests pass.", id="a tool call between"),
        pytest.param([CUT, PROMPT, REST], "Tests pass.", id="an earlier turn"),
        pytest.param([PROMPT, said("Private.", "1"), REST], "Tests pass.", id="continued by a hook"),
        pytest.param([PROMPT, said("Private.", "1")], None, id="the transcript lags"),
        pytest.param([[], {"type": "assistant"}, record("assistant", 7)], "Tests pass.", id="unknown records"),
    ],
)
def test_whole_output(records, expected):
    transcript = b"cut line\n" + b"".join(json.dumps(one).encode() + b"\n" for one in records)
    assert whole_output(transcript, NOW, "Tests pass.") == expected
