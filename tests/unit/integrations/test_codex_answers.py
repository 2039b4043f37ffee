"""Codex's partial answers, in the rollout lines that version 0.183.0 writes."""

import msgspec
import pytest

from fleettrio.integrations.harnesses.codex.sessions import last_turn
from fleettrio.integrations.harnesses.codex.turns import whole_output

STARTED = {"type": "task_started", "turn_id": "t"}
CONTINUED = {"type": "item_completed", "item": {"type": "HookPrompt", "fragments": []}}


def said(text, phase="partial_answer"):
    return {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": text}], "phase": phase}


def completed(last):
    return {"type": "task_complete", "turn_id": "t", "last_agent_message": last}


def rollout(*payloads):
    return msgspec.json.Encoder().encode_lines({"timestamp": "1970-01-01T00:00:01Z", "payload": p} for p in payloads)


@pytest.mark.parametrize(
    ("payloads", "whole"),
    [
        ([said("A"), said("Looking.", "commentary"), said("B"), said("End", "final_answer")], "A\n\nB\n\nEnd"),
        ([said("A"), said("End")], "A\n\nEnd"),
        ([said("A", "a_new_phase"), said("End", "final_answer")], "A\n\nEnd"),
        ([said("Looking.", None), said("End", None)], "End"),
        ([said("Earlier"), STARTED, said("End", "final_answer")], "End"),
        ([said("Earlier"), CONTINUED, said("A"), said("End", "final_answer")], "A\n\nEnd"),
        ([said("Earlier"), completed("Earlier")], "End"),
    ],
)
def test_only_the_partial_answers_of_its_own_turn_join_the_last_message(payloads, whole):
    assert whole_output(rollout(STARTED, *payloads), 2, "End") == whole


def test_a_turn_whose_hook_was_lost_has_its_partial_answers(tmp_path):
    path = tmp_path / "rollout.jsonl"
    path.write_bytes(rollout(STARTED, said("A"), said("End", "final_answer"), completed("End")))
    assert last_turn(path, "").output == "A\n\nEnd"
