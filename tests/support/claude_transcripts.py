"""Records of a Claude Code transcript in which an answer reaches the token limit."""

import json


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
