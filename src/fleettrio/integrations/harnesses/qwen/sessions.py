"""Read the transcript that Qwen Code keeps for each session."""

from collections.abc import Iterator, Mapping
from datetime import datetime
from pathlib import Path

import msgspec

from fleettrio._util.files import read_tail
from fleettrio.integrations.harnesses.qwen.configuration import home_of
from fleettrio.integrations.harnesses.reports import Prompt

_JOINED = "mid_turn_user_message"


class _Part(msgspec.Struct):
    text: str = ""


class _Message(msgspec.Struct):
    parts: list[_Part]


class _Record(msgspec.Struct):
    type: str
    timestamp: datetime
    message: _Message
    subtype: str = ""


def is_saved(session: str, env: Mapping[str, str]) -> bool:
    """Return whether the session has a transcript. The first prompt creates an empty file, which is not one."""
    path = find_transcript(session, env)
    return bool(path and read_tail(path, 1))


def find_transcript(session: str, env: Mapping[str, str]) -> str:
    folder = Path(env.get("QWEN_RUNTIME_DIR") or home_of(env))
    paths = (chats / f"{session}.jsonl" for chats in folder.glob("projects/*/chats"))
    return next((str(path) for path in paths if path.is_file()), "")


def prompts(transcript: bytes, until: float) -> Iterator[Prompt]:
    """Yield the prompts, newest first."""
    for record in _messages_before(transcript, until):
        if record.type == "user":
            text = "\n".join(part.text for part in record.message.parts)
            yield Prompt(text if record.subtype in ("", _JOINED) else None, starts_turn=record.subtype != _JOINED)


def steering_prompts(transcript: bytes, until: float, output: str) -> list[str] | None:
    """Return the prompts that joined the turn which ended with `output` at the Unix time `until`.

    Return None if the transcript lags behind that output. With chat recording turned off, the transcript is empty.
    """
    prompts: list[str] = []
    for index, record in enumerate(_messages_before(transcript, until)):
        texts = [part.text for part in record.message.parts]
        if index == 0 and not (record.type == "assistant" and output.rstrip().endswith("".join(texts[-1:]).strip())):
            return None
        if record.type == "user":
            if record.subtype != _JOINED:
                break
            prompts.insert(0, "".join(texts))
    return prompts


def _messages_before(transcript: bytes, until: float) -> Iterator[_Record]:
    """Yield the records of messages, newest first."""
    for line in reversed(transcript.split(b"\n")):
        try:
            record = msgspec.json.decode(line, type=_Record)
        except ValueError, RecursionError, msgspec.DecodeError:
            continue
        if record.timestamp.timestamp() <= until:
            yield record
