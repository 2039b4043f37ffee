"""The loop guard lets calls and reviews finish, and holds every endless exchange."""

import pytest

from fleettrio.core.inbound import exchanges
from fleettrio.core.inbound.budgets import Budgets
from fleettrio.core.inbound.loop_guard import LoopGuard
from tests.sim.conversations import Conversation

SCENARIOS = (Conversation.delegate, Conversation.lead, Conversation.review, Conversation.never_stop)
MUTANTS = {
    "no reply completes a call": (LoopGuard, "_complete_call", lambda *_: False),
    "every reply completes a call": (LoopGuard, "_complete_call", lambda *_: True),
    "a first reply can be held": (LoopGuard, "_is_first_reply", lambda *_: False),
    "a review gets deeper": (exchanges, "RETURNS_PER_EXCHANGE", 0),
    "delegation uses the budget": (exchanges, "MAX_UNASKED", 0),
    "budgets do not travel": (Budgets, "learn", lambda *_: []),
}


@pytest.mark.parametrize("scenario", SCENARIOS)
@pytest.mark.parametrize("seeds", [5, pytest.param(15, marks=pytest.mark.release)])
def test_only_loops_are_held(scenario, seeds):
    for seed in range(seeds):
        assert scenario(Conversation(seed)) == [], f"seed {seed}"


@pytest.mark.parametrize("mutant", MUTANTS)
def test_simulation_detects_a_broken_rule(mutant, monkeypatch):
    monkeypatch.setattr(*MUTANTS[mutant])
    assert any(scenario(Conversation(seed)) for seed in range(40) for scenario in SCENARIOS)
