"""pi's dialect, with events that the extension reported in the real program."""

import json
from pathlib import Path

import pytest

from fleettrio.integrations.harnesses.dialect import EventType
from fleettrio.integrations.harnesses.pi.dialect import Pi
from fleettrio.transports.nonces import nonces_in

RECORDED = json.loads(Path(__file__).with_name("pi-1.11.0.json").read_text("utf-8"))
KINDS = {
    "session_start": EventType.SESSION_STARTED,
    "prompt": EventType.PROMPT,
    "queued_prompt": EventType.PROMPT,
    "held": EventType.OTHER,
    "context_added": EventType.TOOL_USE,
    "tool_results": EventType.TOOL_USE,
    "dialog_opened": EventType.NEEDS_INPUT,
    "dialog_closed": EventType.TOOL_USE,
    "compaction_started": EventType.TOOL_USE,
    "compaction_ended": EventType.IDLE,
    "settled-stop": EventType.TURN_ENDED,
    "replaced-stop": EventType.TURN_ENDED,
    "settled-aborted": EventType.INTERRUPTED,
    "settled-error": EventType.FAILED,
    "session_shutdown-new": EventType.SESSION_ENDED,
    "session_shutdown-reload": EventType.SESSION_ENDED,
    "session_shutdown-quit": EventType.SESSION_ENDED,
}


def read(case, **changes):
    return Pi().read(json.dumps(RECORDED[case] | changes).encode())


def test_each_event_has_its_kind_session_and_turn():
    assert {case: read(case).kind for case in RECORDED} == KINDS
    for case, fields in RECORDED.items():
        assert (read(case).session, read(case).turn) == (fields["session"], fields.get("turn", ""))


def test_context_is_accepted_only_where_the_extension_passes_it_on():
    assert {case for case in RECORDED if Pi().accepts_context(read(case))} == {"prompt", "tool_results", "settled-stop"}
    assert Pi().context(read("prompt"), 'a < "é"\n').decode() == 'a < "é"\n'


def test_prompts_and_final_outputs_are_read():
    assert (read("queued_prompt").prompt, read("replaced-stop").final_output) == ("SAY private", "theirs")
    assert len(nonces_in(read("held").prompt)) == 1


def test_only_quitting_ends_the_agent():
    assert {case for case in RECORDED if read(case).is_clear} == {"session_shutdown-new", "session_shutdown-reload"}


@pytest.mark.parametrize("reason", ["toolUse", "newer", None])
def test_turn_without_a_final_response_gives_no_answer(reason):
    assert read("settled-stop", stop_reason=reason).kind in (EventType.INTERRUPTED, EventType.FAILED)


def test_state_after_a_dialog_or_compaction_depends_on_the_turn():
    assert read("dialog_closed", turn=None).kind is EventType.IDLE
    assert read("compaction_ended", turn="running").kind is EventType.TOOL_USE
