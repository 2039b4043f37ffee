"""What an agent's conversation is taken to hold when it is attached."""

import pytest

from fleettrio.core.model.rows import Conversation
from fleettrio.transports.conversations import at_attach
from tests.support.core.builders import agent


@pytest.mark.parametrize(
    ("before", "session", "has_hooks", "expected"),
    [
        ("fleet", "same", True, "fleet"),
        ("typed", "same", True, "typed"),
        ("empty", "same", True, "unknown"),
        ("fleet", "other", True, "unknown"),
        ("fleet", "", False, ""),
    ],
)
def test_only_a_resumed_session_keeps_its_state(before, session, has_hooks, expected):
    known = agent("a", "alpha", harness="claude", session="same", conversation=Conversation(before))
    assert at_attach(agent("a", "alpha", harness="claude", session=session), known, has_hooks=has_hooks) == expected


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("claude -p --verbose", "empty"),
        ("sh -c 'claude -p'", "empty"),
        ("/usr/bin/claude -p --resume=1", ""),
        ("sh -c 'claude -c -p'", ""),
    ],
)
def test_a_command_that_resumes_a_session_cannot_start_a_conversation(command, expected):
    assert at_attach(agent("a", "alpha", transport="stream", target=command), None, has_hooks=False) == expected
