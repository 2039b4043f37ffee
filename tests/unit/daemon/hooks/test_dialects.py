"""Hook input is parsed leniently, and hook output has only the keys that each harness accepts."""

import json
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fleettrio.daemon.hooks.handler import DuplicateFilter
from fleettrio.ids import Gid
from fleettrio.integrations.harnesses import HARNESSES, integration_of
from fleettrio.integrations.harnesses.claude import configuration as claude
from fleettrio.integrations.harnesses.claude.dialect import Claude
from fleettrio.integrations.harnesses.codex import configuration as codex
from fleettrio.integrations.harnesses.codex.dialect import Codex
from fleettrio.integrations.harnesses.dialect import Dialect, EventType, HookEvent, Unreadable
from fleettrio.integrations.harnesses.opencode.dialect import OpenCode

EVENTS = ("SessionStart", "UserPromptSubmit", "PreToolUse", "PostToolUse", "Stop", "PermissionRequest", "SessionEnd")
CONTEXT_EVENTS = EVENTS[:4]

DIALECTS = {harness: integration_of(harness).dialect for harness in HARNESSES}


def parse(dialect: Dialect, event: str, **fields: Any) -> HookEvent:
    name = "event" if isinstance(dialect, OpenCode) else "hook_event_name"
    return dialect.read(json.dumps({name: event, **fields}).encode())


@pytest.mark.parametrize("event", CONTEXT_EVENTS)
@pytest.mark.parametrize("dialect", [Claude(), Codex()], ids=["claude", "codex"])
def test_context_is_the_whole_output(dialect: Dialect, event: str) -> None:
    output = json.loads(dialect.context(parse(dialect, event), "grüße\n│ x"))
    assert output == {"hookSpecificOutput": {"hookEventName": event, "additionalContext": "grüße\n│ x"}}


def test_turn_is_continued_by_context_in_claude_and_by_reason_in_codex() -> None:
    """A reason would show Claude's model the command line of the hook; Codex has no context at a turn's end."""
    output = json.loads(Claude().context(parse(Claude(), "Stop"), "more"))
    assert output == {"hookSpecificOutput": {"hookEventName": "Stop", "additionalContext": "more"}}
    assert json.loads(Codex().context(parse(Codex(), "Stop"), "more")) == {"decision": "block", "reason": "more"}


@pytest.mark.parametrize("dialect", DIALECTS.values(), ids=list(DIALECTS))
def test_other_events_accept_no_context(dialect: Dialect) -> None:
    for event in ("PermissionRequest", "SessionEnd", "Notification", "Interrupt", "session.idle", "NewerEvent", ""):
        assert not dialect.accepts_context(parse(dialect, event))


def test_every_subscribed_event_is_recognised() -> None:
    notices = {"Notification": {"notification_type": "permission_prompt"}}
    for event in claude.EVENTS:
        assert parse(Claude(), event, **notices.get(event, {})).kind is not EventType.OTHER
    for event in codex.EVENTS:
        assert parse(Codex(), event).kind is not EventType.OTHER


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("permission_prompt", EventType.NEEDS_INPUT),
        ("idle_prompt", EventType.IDLE),
        ("auth_success", EventType.OTHER),
        ("", EventType.OTHER),
    ],
)
def test_notification_type_determines_the_event_type(kind: str, expected: EventType) -> None:
    assert parse(Claude(), "Notification", notification_type=kind).kind is expected


def test_compacting_or_clearing_does_not_end_the_agent() -> None:
    assert parse(Claude(), "SessionStart", source="compact").kind is EventType.COMPACTED
    assert parse(Claude(), "SessionEnd", reason="clear").is_clear
    assert not parse(Claude(), "SessionEnd", reason="prompt_input_exit").is_clear
    assert parse(Claude(), "SessionEnd", reason="prompt_input_exit").is_exit
    assert not parse(Claude(), "SessionEnd", reason="other").is_exit


@pytest.mark.parametrize("dialect", DIALECTS.values(), ids=list(DIALECTS))
def test_fields_of_the_wrong_type_count_as_missing(dialect: Dialect) -> None:
    odd = {"session_id": 7, "session": [], "prompt": {"a": 1}, "last_assistant_message": 1, "agent_id": None}
    found = parse(dialect, "UserPromptSubmit", **odd)
    assert (found.session, found.prompt, found.final_output, found.is_subagent) == ("", "", None, False)
    assert dialect.read(b'{"hook_event_name": []}').name == ""


@pytest.mark.parametrize("data", [b"", b"{", b"[]", b"null", b"7", b"[" * 100_000, b"\xff"])
@pytest.mark.parametrize("dialect", DIALECTS.values(), ids=list(DIALECTS))
def test_input_other_than_a_json_object_is_unreadable(dialect: Dialect, data: bytes) -> None:
    with pytest.raises(Unreadable):
        dialect.read(data)


_NAMES = st.sampled_from(["hook_event_name", "event", "session_id", "prompt", "source", "agent_id", "reason", "words"])
_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.sampled_from(EVENTS),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=6,
)


@settings(deadline=None)  # tolerate slow machines
@given(st.sampled_from(list(DIALECTS.values())), st.binary(max_size=200))
def test_arbitrary_bytes_parse_or_raise_unreadable(dialect: Dialect, data: bytes) -> None:
    try:
        dialect.read(data)
    except Unreadable:
        return


@settings(deadline=None)  # tolerate slow machines
@given(st.sampled_from(list(DIALECTS.values())), st.dictionaries(_NAMES, _VALUES))
def test_arbitrary_objects_parse_and_produce_valid_output(dialect: Dialect, values: dict[str, Any]) -> None:
    found = dialect.read(json.dumps(values).encode())
    found.prompt.encode()
    if dialect.accepts_context(found):
        assert json.loads(dialect.context(found, "x"))


def test_lone_surrogates_are_replaced() -> None:
    found = Claude().read(b'{"hook_event_name": "Stop", "last_assistant_message": "a \\ud83d b", "prompt": "\\udfff"}')
    assert (found.final_output, found.prompt) == ("a ? b", "?")


def test_subagent_events_are_flagged() -> None:
    assert parse(Claude(), "PostToolUse", agent_id="a1").is_subagent
    assert parse(OpenCode(), "session.idle", parent="ses_1").is_subagent


def test_identical_input_is_a_duplicate_only_within_the_window() -> None:
    duplicates, one, other = DuplicateFilter(), Gid("beta.one"), Gid("beta.other")
    assert not duplicates.is_duplicate(one, b"{}", 10.0)
    assert duplicates.is_duplicate(one, b"{}", 10.2)
    assert not duplicates.is_duplicate(other, b"{}", 10.2)
    assert not duplicates.is_duplicate(one, b"{ }", 10.2)
    assert not duplicates.is_duplicate(one, b"{}", 11.5)
