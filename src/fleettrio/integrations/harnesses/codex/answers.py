"""Join an answer that Codex sends as several messages, as observed in 0.183.0. It reports only the last one."""

from fleettrio.integrations.harnesses.final_message import records_before, text_of

PARTIAL = "partial_answer"
"""The phase of a message that is part of the answer, although tools or other messages may follow."""


def joined(partial_answers: list[str], last: str) -> str:
    """Return the whole answer. The `last` message may be one of the partial answers."""
    earlier = [text for text in partial_answers if text.strip() != last.strip()]
    return "\n\n".join(filter(None, [*earlier, last]))


def with_partial_answers(rollout: bytes, until: float, output: str) -> str:
    """Put its partial answers before the `output` of the turn that ended at the Unix time `until`."""
    if PARTIAL.encode() not in rollout:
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
            case {"role": "assistant", "phase": phase} if phase == PARTIAL:
                newest_first.append(text_of({"message": payload}))
    return joined(newest_first[::-1], output)
