"""Join an answer that Codex sends as several messages, as observed in 0.183.0. It reports only the last one."""

import re

from fleettrio.integrations.harnesses.final_message import records_before, text_of

_REPLACEABLE_PHASES = ("commentary", "final_answer")
"""A message in one of these phases, or in none, is the answer only if it is the last."""
_OTHER_PHASE = rf'"phase": ?"(?!(?:{"|".join(_REPLACEABLE_PHASES)})")'.encode()


def is_partial_answer(phase: object) -> bool:
    """Return whether a message is part of the answer, whatever follows it. One of an unknown phase may be."""
    return phase is not None and phase not in _REPLACEABLE_PHASES


def joined(partial_answers: list[str], last: str) -> str:
    """Return the whole answer. The `last` message may be one of the partial answers."""
    earlier = [text for text in partial_answers if text.strip() != last.strip()]
    return "\n\n".join(filter(None, [*earlier, last]))


def with_partial_answers(rollout: bytes, until: float, output: str) -> str:
    """Put its partial answers before the `output` of the turn that ended at the Unix time `until`."""
    if not re.search(_OTHER_PHASE, rollout):
        return output
    newest_first = []
    for record in records_before(rollout, until):
        match payload := record.get("payload"):
            case {"type": "task_started" | "turn_aborted"}:
                break
            case {"item": {"type": "HookPrompt"}}:  # a Stop hook has already reported what came before
                break
            case {"type": "task_complete", "last_agent_message": last} if last != output:  # the rollout lacks the turn
                break
            case {"role": "assistant", "phase": phase} if is_partial_answer(phase):
                newest_first.append(text_of({"message": payload}))
    return joined(newest_first[::-1], output)
