"""Each state of a message has one documented word."""

import re
from pathlib import Path

import pytest

from fleettrio.core.model.rows import InboxState, SentState
from fleettrio.states import event_word, state_label, state_word

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "states.md"


def documented():
    """Return each word of the reference's table with the states and reasons listed beside it."""
    section = PAGE.read_text().split("\n## ")[1]
    rows = [line.split("|") for line in section.splitlines() if line.startswith("| `")]
    return {word: re.findall(r"`(.+?)`", row[3]) for row in rows for word in re.findall(r"`(.+?)`", row[1])}


def test_every_state_is_documented_under_its_word():
    words = documented()
    stored = {*map(str, InboxState), *map(str, SentState)} - {"confirmed"}  # which views report as `waiting`
    for state in (*stored, "scheduled", "queued", "answered", "ended"):
        assert state in words[state_word(state)]


@pytest.mark.parametrize(
    ("state", "reason", "label"),
    [
        ("held", "", "queued"),
        ("waiting", "screen", "queued(screen)"),
        ("waiting", "loop", "held(loop)"),
        ("held", "paused", "held(paused)"),
        ("failed", "loop", "failed(loop)"),
        ("recalled", "expired", "expired"),
        ("from-a-later-release", "", "from-a-later-release"),
    ],
)
def test_label_depends_on_the_reason_only_for_holds_and_expiry(state, reason, label):
    assert state_label(state, reason) == label


def test_journal_keeps_the_steps_of_a_publish_apart():
    events = ("accepted", "confirmed", "waiting", "injected", "relayed")
    assert [*map(event_word, events)] == ["accepted", "confirmed", "queued", "delivered", "relayed"]
