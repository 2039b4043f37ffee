"""Rebuild an answer that Claude Code reports only in part, and mark one that its model has not finished.

After a response reaches the token limit, Claude Code asks the model to go on, and then reports only the last piece. The
others are in its transcript and its `stream-json` output, whose records have the same form. It reports most other
ends of a response as a success.
"""

import json
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any

from fleettrio._util.answers import MAX_BODY_BYTES, is_cut_from, omission, shorten

GO_ON = "Output token limit hit."
_FINISHED = {
    "subtype": ("success",),
    "terminal_reason": ("completed", "stop_hook_prevented"),
    "stop_reason": ("end_turn", "stop_sequence", "tool_use"),  # a tool can end a turn
}
"""The values in a result or a message after which the answer is whole. A field may also be missing."""
_MAX_END = 60


class FinalMessage:
    """Collects the text of the latest message and of those that it continues."""

    def __init__(self) -> None:
        self._earlier = ""
        self._blocks: list[str] = []
        self._id: object = None
        self._is_continued = False
        self._message_end = ""
        """How the latest message has ended, if it is unfinished."""
        self._turn_end = ""
        """The same for the latest result."""

    def observe(self, record: Mapping[str, Any]) -> None:
        """Apply the next record."""
        if _starts_over(record):
            self._earlier, self._blocks, self._is_continued = "", [], False
            self._message_end = ""
        elif record.get("type") == "result":
            self._turn_end = early_end(record)
        elif is_own(record, "user"):
            self._is_continued = True
        elif is_own(record, "assistant"):
            message = record["message"]
            if self._is_continued:
                self._earlier, self._blocks = (self._earlier + "".join(self._blocks))[: 4 * MAX_BODY_BYTES], []
            elif self._id is None or message.get("id") != self._id:
                self._earlier, self._blocks = "", []
            self._blocks += _blocks_of(message)
            self._id, self._is_continued = message.get("id"), message.get("stop_reason") == "max_tokens"
            self._message_end = early_end(message)

    def whole(self, output: str) -> str | None:
        """Return the text that ends with the reported `output`, or None if the records so far do not tell.

        They may still end with an earlier answer, so `output` must be their latest message or its last block.
        """
        latest = "".join(self._blocks)
        text = self._earlier + latest
        if text.strip() in ("", output.strip()):
            return _marked(output, self._turn_end or self._message_end)
        if any(_is_reported(piece, output) for piece in (latest, *self._blocks[-1:])):
            return _marked(text, self._turn_end or self._message_end)
        if self._is_continued:
            return _marked(text + output, self._turn_end)
        return _marked(output, self._turn_end) if self._turn_end else None


def early_end(fields: Mapping[str, Any]) -> str:
    """Return the value by which a result or a message may be unfinished, or "". An unknown value counts as one."""
    for name, finished in _FINISHED.items():
        if (value := fields.get(name)) and value not in finished:
            return str(value)
    return ""


def _marked(text: str, end: str) -> str:
    if not end:
        return text
    return text + omission(f"the client ended the turn as {shorten(end, _MAX_END)}").rstrip()


def whole_output(transcript: bytes, until: float, output: str) -> str | None:
    """Complete the `output` of the turn that ended at the Unix time `until`. Return None if the transcript lags."""
    if not output:
        return output
    records, has_start = [], False
    for record in records_before(transcript, until):
        if has_start := _starts_over(record):
            break
        records.append(record)
    message = FinalMessage()
    for record in reversed(records):
        message.observe(record)
    whole = message.whole(output)
    if whole and not has_start and any(is_own(record, "user") for record in records):
        return omission("the beginning of the answer may be missing").lstrip() + whole
    return whole


def records_before(transcript: bytes, until: float) -> Iterator[Mapping[str, Any]]:
    """Yield the records that have a time, newest first."""
    end = len(transcript)
    while end > 0:
        start = transcript.rfind(b"\n", 0, end - 1) + 1
        line, end = transcript[start:end], start
        try:
            record = json.loads(line)
            is_earlier = datetime.fromisoformat(record["timestamp"]).timestamp() <= until
        except ValueError, RecursionError, LookupError, TypeError:
            continue
        if is_earlier:
            yield record


def _is_reported(piece: str, output: str) -> bool:
    """Return whether `output` is `piece`, which the hook cuts if it is too large to forward."""
    piece = piece.strip()
    return piece == output.strip() or is_cut_from(output.encode("utf-8", "replace"), piece.encode("utf-8", "replace"))


def _starts_over(record: Mapping[str, Any]) -> bool:
    """Return whether this is a prompt or a tool's result, after which the earlier text is not part of the answer."""
    return is_own(record, "user") and not text_of(record).startswith(GO_ON)


def is_own(record: Mapping[str, Any], kind: str) -> bool:
    """Return whether this is a message of the agent itself, from the `user` or the `assistant`."""
    is_subagent = record.get("isSidechain") or record.get("parent_tool_use_id")
    return record.get("type") == kind and isinstance(record.get("message"), dict) and not is_subagent


def text_of(record: Mapping[str, Any]) -> str:
    return "".join(_blocks_of(record["message"]))


def _blocks_of(message: Mapping[str, Any]) -> list[str]:
    match message.get("content"):
        case str(text):
            return [text]
        case list(blocks):
            return [str(one["text"]) for one in blocks if isinstance(one, dict) and one.get("text")]
    return []
