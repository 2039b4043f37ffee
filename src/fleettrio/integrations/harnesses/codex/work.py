"""Read Codex's subagents from its hook input and rollouts, as observed in 0.177.3.

`SubagentStop` does not run for a subagent that fails or is closed, and says nothing of whether the model has been told.
The rollouts record both. Nothing reports the end of a command that is left running.
"""

from __future__ import annotations

import contextlib
import glob
import json
from collections.abc import Collection
from datetime import datetime
from pathlib import Path

from fleettrio.core.model.events import SUBAGENT
from fleettrio.integrations.harnesses.codex.sessions import last_turn
from fleettrio.integrations.harnesses.dialect import Fields, Unreadable
from fleettrio.integrations.harnesses.reports import SessionFile
from fleettrio.integrations.harnesses.work import WorkReport

__all__ = ("find_rollout", "work_in", "work_over", "work_told")

_NAMESPACE = "multi_agent_v1"
_NOTIFICATION = "<subagent_notification>"
_LIVE = ("pending_init", "running")


def work_in(name: str, fields: Fields) -> WorkReport | None:
    """Return what the input of the hook event `name` says about subagents."""
    tool = fields.text("tool_name").removeprefix(_NAMESPACE)
    if name != "PostToolUse" or tool not in ("spawn_agent", "send_input", "wait_agent", "close_agent"):
        return None
    try:
        result = Fields.parse(fields.text("tool_response").encode())
    except Unreadable:  # the call has failed
        return None
    if tool == "wait_agent":
        states = result.mapping("status") or {}
        return WorkReport(ended=tuple(work for work, state in states.items() if state not in _LIVE))
    work = result.text("agent_id") or Fields(fields.mapping("tool_input") or {}).text("target")
    if not work:
        return None
    return WorkReport(ended=(work,)) if tool == "close_agent" else WorkReport(started={work: SUBAGENT})


def work_told(rollout: bytes, until: float, subagents: Collection[str]) -> list[str]:
    """Select the subagents whose notification the model had by the Unix time `until`, and has not addressed since."""
    told: dict[str, bool] = {}
    for line in rollout.split(b"\n"):
        named = [work for work in subagents if work.encode() in line]
        with contextlib.suppress(ValueError, RecursionError, LookupError, TypeError):
            if named and datetime.fromisoformat((record := json.loads(line))["timestamp"]).timestamp() <= until:
                match record["payload"]:
                    case {"role": "user", "content": [{"text": str(text)}]} if text.startswith(_NOTIFICATION):
                        told[json.loads(text.splitlines()[1])["agent_path"]] = True
                    case {"type": "function_call", "name": "send_input"}:
                        told |= dict.fromkeys(named, False)
    return [work for work in subagents if told.get(work)]


def work_over(rollout: str, subagents: Collection[str]) -> list[str]:
    """Select the subagents whose own rollouts end with a finished turn."""
    day, reader = Path(rollout).parent, SessionFile(last_turn)
    paths = {work: find_rollout(day.parent.parent.parent, work) for work in subagents}
    return [work for work, path in paths.items() if path and reader.read(path, work)]


def find_rollout(sessions: Path, session: str) -> Path | None:
    """Search the folder of each day, newest first, since there may be thousands of rollouts."""
    name = f"rollout-*-{glob.escape(session)}.jsonl"
    return next((path for day in sorted(sessions.glob("*/*/*"), reverse=True) for path in day.glob(name)), None)
