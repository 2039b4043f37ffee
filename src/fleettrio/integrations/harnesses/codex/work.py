"""Read Codex's subagents from its hook input and rollouts, as observed in 0.177.3.

`SubagentStop` does not run for a subagent that fails or is closed, and says nothing of whether the model has been told.
The rollouts record both. Nothing reports the end of a command that is left running.

The model selects one of two sets of tools. Those of version 1 name a subagent by its id. Those of version 2 use a path,
which only the rollout relates to the id, and Codex holds back a result until the model has responded once in a turn.
"""

import contextlib
import glob
import json
from collections.abc import Collection
from datetime import datetime
from pathlib import Path

from fleettrio.core.model.work_kinds import SUBAGENT
from fleettrio.integrations.harnesses.codex.sessions import last_turn
from fleettrio.integrations.harnesses.dialect import Fields, Unreadable
from fleettrio.integrations.harnesses.reports import SessionFile
from fleettrio.integrations.harnesses.work import WorkReport

_NAMESPACE = "multi_agent_v1"
_NOTIFICATION, _RESULT = "<subagent_notification>", "Message Type: FINAL_ANSWER"
_ACTIVITY, _OUTPUT = b'"SubAgentActivity"', b'"role":"assistant"'
_MARKS = (_ACTIVITY, _NOTIFICATION.encode(), _RESULT.encode(), b'"followup_task"', b'"send_input"')
_LIVE = ("pending_init", "running")


def work_in(name: str, fields: Fields) -> WorkReport | None:
    """Return what the input of the hook event `name` says about subagents of version 1."""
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


def work_at_end(rollout: bytes, until: float, turn: str, known: Collection[str]) -> WorkReport:
    """Report the subagents that `turn` has left running by the Unix time `until`, and the `known` ones that are over.

    A subagent is over once the model has responded to its result, or has stopped it.
    """
    subagents = _Subagents()
    for line in rollout.split(b"\n") if known or _ACTIVITY in rollout else ():
        if any(mark in line for mark in _MARKS) or (subagents.unread and _OUTPUT in line):
            with contextlib.suppress(ValueError, RecursionError, LookupError, TypeError):
                if datetime.fromisoformat((record := json.loads(line))["timestamp"]).timestamp() <= until:
                    subagents.observe(record["payload"])
    started = {work: SUBAGENT for work, began in subagents.turns.items() if began == turn}
    return WorkReport(started=started, ended=tuple(work for work in known if subagents.turns.get(work, "") is None))


class _Subagents:
    def __init__(self) -> None:
        self.turns: dict[str, str | None] = {}
        """The turn that last gave each subagent a task, or None if that is over."""
        self.unread: set[str] = set()
        self._ids: dict[str, str] = {}
        self._follow_ups: set[str] = set()

    def observe(self, payload: object) -> None:
        match payload:
            case {"item": {"type": "SubAgentActivity", "agent_thread_id": str(work)} as item, "turn_id": str(turn)}:
                self._ids[item["agent_path"]] = work
                if item["kind"] == "interrupted":
                    self.turns[work] = None
                elif item["kind"] == "started" or item["id"] in self._follow_ups:
                    self._begin(work, turn)
            case {"type": "function_call", "name": "followup_task", "call_id": str(call)}:
                self._follow_ups.add(call)
            case {"type": "function_call", "name": "send_input", "arguments": str(arguments)}:
                self._begin(json.loads(arguments)["target"], "")
            case {"type": "agent_message", "author": str(path), "content": [{"text": str(text)}, *_]}:
                self.unread |= {self._ids[path]} if text.startswith(_RESULT) else set()
            case {"role": "user", "content": [{"text": str(text)}]} if text.startswith(_NOTIFICATION):
                self.unread.add(json.loads(text.splitlines()[1])["agent_path"])
            case {"role": "assistant"}:
                self.turns |= dict.fromkeys(self.unread)
                self.unread.clear()

    def _begin(self, work: str, turn: str) -> None:
        self.turns[work] = turn
        self.unread.discard(work)


def work_over(rollout: str, subagents: Collection[str]) -> list[str]:
    """Select the subagents whose own rollouts end with a finished turn."""
    day, reader = Path(rollout).parent, SessionFile(last_turn)
    paths = {work: find_rollout(day.parent.parent.parent, work) for work in subagents}
    return [work for work, path in paths.items() if path and reader.read(path, work)]


def find_rollout(sessions: Path, session: str) -> Path | None:
    """Search the folder of each day, newest first, since there may be thousands of rollouts."""
    name = f"rollout-*-{glob.escape(session)}.jsonl"
    return next((path for day in sorted(sessions.glob("*/*/*"), reverse=True) for path in day.glob(name)), None)
