"""Exit code 0 is true after every ordered pair of events, with each kind of agent.

To try random triples instead, set `EVENT_TRIPLES` to their number.
"""

import itertools
import os
import random

import pytest

from tests.support.eventful_nights import AGENTS, EVENTS, EventfulNight
from tests.support.memory import tmp_path_in_memory  # noqa: F401 - a fixture


def cases():
    count = int(os.environ.get("EVENT_TRIPLES", "0"))
    stories = [*itertools.product(AGENTS, *[EVENTS] * (3 if count else 2))]
    return random.Random(0).sample(stories, count) if count else stories


@pytest.mark.parametrize("story", cases(), ids="-".join)
def test_exit_code_0_is_true(tmp_path, monkeypatch, story):
    agent, *events = story
    night = EventfulNight(tmp_path, monkeypatch, agent)
    night.play(events)
    assert night.successes
