"""Read a turn from Codex's rollout, as observed in 0.177.4."""

import re
from collections.abc import Iterator

from fleettrio._util.answers import omission
from fleettrio.integrations.harnesses.codex.answers import with_partial_answers
from fleettrio.integrations.harnesses.codex.plans import with_plan
from fleettrio.integrations.harnesses.final_message import records_before, text_of
from fleettrio.integrations.harnesses.reports import Prompt

_RUNNING = re.compile(r"Process running with session ID (\d+)")


def has_end(rollout: bytes, until: float, turn: str) -> bool:
    """Return whether the model has the last word in `turn`. The hook's output may omit parts of that message."""
    has_output = False
    for payload in _payloads(rollout, until):
        match payload:
            case {"type": "task_started", "turn_id": started}:
                return has_output and started == turn
            case {"role": "assistant"}:
                has_output = True
            case {"item": {"type": "UserMessage"}} | {"type": "user_message" | "function_call"} if not has_output:
                return False
    return has_output


def prompts(rollout: bytes, until: float) -> Iterator[Prompt]:
    """Yield the prompts, newest first."""
    later: str | None = None
    for payload in _payloads(rollout, until):
        match payload:
            case {"item": {"type": "UserMessage", "content": content}} | {"type": "user_message", "message": content}:
                if later is not None:
                    yield Prompt(later, starts_turn=False)
                later = text_of({"message": {"content": content}})
            case {"type": "task_started"}:
                yield Prompt(later, starts_turn=True)
                later = None
            case {"item": {"type": "HookPrompt", "fragments": fragments}} if "[fleettrio " in str(fragments):
                yield Prompt(later, starts_turn=False)
                yield Prompt(None, starts_turn=True)
                later = None
    yield Prompt(later, starts_turn=False)


def whole_output(rollout: bytes, until: float, output: str) -> str:
    """Add the turn's partial answers and its plan to its output, and a mark if it has left a command running."""
    output = with_plan(rollout, until, with_partial_answers(rollout, until, output))
    ended: set[str] = set()
    for payload in _payloads(rollout, until) if output else ():
        match payload:
            case {"type": "task_started"}:
                break
            case {"item": {"process_id": str(process)}} | {"type": "exec_command_end", "process_id": str(process)}:
                ended.add(process)
            case {"type": "function_call_output", "output": str(result)}:
                if (found := _RUNNING.search(result.partition("Output:")[0])) and found[1] not in ended:
                    return output + omission("a command that the agent had started was still running").rstrip()
    return output


def _payloads(rollout: bytes, until: float) -> Iterator[object]:
    return (record.get("payload") for record in records_before(rollout, until))
