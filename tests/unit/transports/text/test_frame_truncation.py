"""A frame that exceeds the size limit is truncated and explains how to read the rest."""

import msgspec
import pytest

from fleettrio.transports.text.frame import MARK, FrameInfo, frame, unframe

FACTS = FrameInfo(
    sender="lead@alpha",
    is_person=False,
    verified=True,
    kind="SEND",
    intent="directive",
    age_ms=0,
    short_id="7f3a9c",
    nonce="0a1b2c3d",
    wants_reply=True,
)


def test_body_within_the_limit_is_not_truncated() -> None:
    body = "one\ntwo"
    assert frame(FACTS, body, max_size=9_000) == frame(FACTS, body)


@pytest.mark.parametrize("body", ["x" * 20_000, "a\n" * 20_000, "a line\n" * 3_000, "x" * 8_900])
def test_oversized_body_is_truncated_with_a_pointer_to_the_rest(body: str) -> None:
    text = frame(FACTS, body, max_size=9_000).framed
    assert len(text.encode()) <= 9_000
    assert text.split("\n")[-2].endswith("fleettrio show 7f3a9c --framed")
    assert body.startswith(unframe(text))
    assert text.split("\n")[-1].startswith("[fleettrio 0a1b2c3d] end of 7f3a9c")


def test_zero_limit_leaves_only_the_frame_lines() -> None:
    lines = frame(msgspec.structs.replace(FACTS, wants_reply=False), "body", max_size=0).framed.split("\n")
    assert [line for line in lines if line.startswith(MARK)] == []
    assert len(lines) == 5
