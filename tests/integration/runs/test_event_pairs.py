"""Exit code 0 is true after these pairs of events. The release set has all pairs."""

import pytest

from tests.support.eventful_nights import EventfulNight

STORIES = [
    ("honest", "squash", "follow_up"),
    ("honest", "revert", "update"),
    ("weakens", "accept", "amend"),
    ("omits", "dead_verifier", "next_night"),
]


@pytest.mark.parametrize("story", STORIES, ids="-".join)
def test_exit_code_0_is_true(tmp_path, monkeypatch, story):
    agent, *events = story
    night = EventfulNight(tmp_path, monkeypatch, agent)
    night.play(events)
    assert night.successes
