"""Read a turn from Claude Code's transcript, as observed in 2.1.358."""

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from fleettrio.core.model.work_kinds import COMMAND, SUBAGENT
from fleettrio.integrations.harnesses.claude.errors import is_resumption
from fleettrio.integrations.harnesses.claude.work import notified_work
from fleettrio.integrations.harnesses.final_message import GO_ON, is_own, records_before, text_of, whole_output
from fleettrio.integrations.harnesses.reports import Prompt
from fleettrio.integrations.harnesses.work import WorkReport

_NOT_PROMPTS = (GO_ON, "[Request interrupted", "<command-name>", "<local-command-", "<bash-")


def has_output(transcript: bytes, until: float, output: str) -> bool:
    """Return whether the latest message is `output`, and is not that of a turn which was over by `until`."""
    for record in records_before(transcript, until):
        if is_own(record, "assistant"):
            is_cut = record["message"].get("stop_reason") == "max_tokens" and text_of(record).strip() != output.strip()
            return bool(text_of(record)) and not is_cut and whole_output(transcript, until, output) is not None
        if is_own(record, "user") or record.get("subtype") == "stop_hook_summary":
            break
    return False


def prompts(transcript: bytes, until: float) -> Iterator[Prompt]:
    """Yield the prompts, newest first. Queued prompts that start a turn together have the same id.

    In 2.1.359, a prompt that is queued before a typed turn's first output restarts that turn under a new id. The model
    answers both prompts at once, so they count as one turn.
    """
    later: Prompt | None = None
    later_id, is_restart = None, False
    for record in records_before(transcript, until):
        if prompt := _prompt_of(record):
            if later:
                is_joined = is_restart or (later_id is not None and later_id == record.get("promptId"))
                yield msgspec.structs.replace(later, starts_turn=False) if is_joined else later
            later = prompt
            later_id, is_restart = record.get("promptId"), record.get("promptSource") == "queued"
        elif is_own(record, "assistant") or (is_own(record, "user") and not record.get("isMeta")):
            is_restart = False
    if later:
        yield later


def with_started_work(transcript: bytes, until: float, listed: WorkReport) -> WorkReport:
    """Add the work that the latest turn has left running, and the listed commands that no earlier turn explains."""
    commands = (work for work, kind in (listed.running or {}).items() if kind == COMMAND)
    unexplained = tuple(work for work in commands if work.encode() not in transcript)
    started: dict[str, str] = {}
    ended: set[str] = set()
    for record in records_before(transcript, until):
        if prompt := _prompt_of(record):
            if prompt.starts_turn:
                break
            ended.update(prompt.ended_work)
        match record.get("toolUseResult") if is_own(record, "user") else None:
            case {"task_id": str(work)}:
                ended.add(work)
            case {"backgroundTaskId": str(work)} if work not in ended:
                started[work] = COMMAND
            case {"status": "async_launched", "agentId": str(work)} if work not in ended:
                started[work] = SUBAGENT
    return msgspec.structs.replace(listed, started=started, unexplained=unexplained)


def _prompt_of(record: Mapping[str, Any]) -> Prompt | None:
    match record:
        case (
            {"isSidechain": True} | {"isCompactSummary": True} | {"message": {"content": [{"type": "tool_result"}, *_]}}
        ):
            return None
        case {"attachment": {"type": "hook_additional_context", "hookEvent": "Stop", "content": content}}:
            return Prompt(None, starts_turn=True) if "[fleettrio " in str(content) else None
        case {"attachment": {"type": "queued_command", "prompt": content} as queued}:
            return _prompt(text_of({"message": {"content": content}}), queued, starts_turn=False)
    if not is_own(record, "user") or (text := text_of(record)).startswith(_NOT_PROMPTS):
        return None
    is_context = record.get("isMeta") and not (record.get("origin") or is_resumption(text))
    return None if is_context else _prompt(text, record, starts_turn=True)


def _prompt(text: str, record: Mapping[str, Any], *, starts_turn: bool) -> Prompt:
    match record.get("origin"):
        case {"kind": "human" | "task-notification"} | None if not is_resumption(text):
            work = notified_work(text)
            return Prompt(text, starts_turn, work.ended if work else ())
    return Prompt(None, starts_turn, is_resumption=is_resumption(text))
