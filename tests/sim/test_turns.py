"""An automatic reply comes from the turn that received the task, whatever happens to the hook events."""

from collections import Counter

import pytest

from fleettrio.core.tasks import tracker
from fleettrio.core.tasks.open_tasks import OpenTasks
from fleettrio.daemon.hooks.turn_tracker import TurnTracker
from tests.sim.turns import FAULTS, Simulation

MUTANTS = {
    "a turn ends all tasks": (
        tracker.TaskTracker,
        "_tasks_of",
        lambda self, gid, _: [task for task in self._tasks.of(gid) if task.is_in_turn],
    ),
    "the binding is not stored": (OpenTasks, "save", lambda *_: []),
    "operator prompts are ignored": (tracker.TaskTracker, "on_prompt_typed", lambda *_: []),
    "tasks never lapse": (tracker.TaskTracker, "_lapse", lambda *_: []),
    "no grace for late hooks": (tracker, "GRACE_S", 0.5),
    "no event is late": (TurnTracker, "_is_late", lambda *_: False),
}


@pytest.mark.release_variants
@pytest.mark.parametrize("seeds", [50, 150])
def test_replies_match_their_turns(seeds):
    fault_counts = Counter()
    for seed in range(seeds):
        simulation = Simulation(seed)
        assert simulation.run() == [], f"seed {seed}"
        fault_counts += simulation.fault_counts
    assert set(fault_counts) == set(FAULTS)


@pytest.mark.parametrize("mutant", MUTANTS)
def test_simulation_detects_a_broken_rule(mutant, monkeypatch):
    monkeypatch.setattr(*MUTANTS[mutant])
    assert any(Simulation(seed).run() for seed in range(100))
