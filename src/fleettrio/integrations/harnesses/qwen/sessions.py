"""Read the transcript that Qwen Code keeps for each session. All functions here block."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path

import msgspec

from fleettrio.integrations.harnesses.qwen.configuration import home_of

__all__ = ("is_saved", "steering_prompts")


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
    """Return whether the session has a transcript. It is created at the first prompt."""
    folder = Path(env.get("QWEN_RUNTIME_DIR") or home_of(env))
    return any((chats / f"{session}.jsonl").is_file() for chats in folder.glob("projects/*/chats"))


def steering_prompts(transcript: bytes, until: float) -> list[str]:
    """Return the prompts that joined the last turn before the Unix time `until`, from the end of a transcript."""
    prompts: list[str] = []
    for line in reversed(transcript.split(b"\n")):
        with contextlib.suppress(ValueError, RecursionError, msgspec.DecodeError):
            record = msgspec.json.decode(line, type=_Record)
            if record.type != "user" or record.timestamp.timestamp() > until:
                continue
            if record.subtype != "mid_turn_user_message":
                break
            prompts.insert(0, "".join(part.text for part in record.message.parts))
    return prompts
