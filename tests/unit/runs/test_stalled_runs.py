"""Which obstacle a stalled run reports."""

import time

from fleettrio.runs.runner.availability import Availability, Obstacle


def test_the_earliest_reset_is_reported_unless_an_obstacle_has_no_known_end():
    availability = Availability({"a": "claude", "b": "codex"})
    late, early = (Obstacle("usage-limit", until=time.time() + hours * 3_600) for hours in (48, 2))
    for agent, profile, limit in (("a", "claude", late), ("b", "codex", early)):
        availability.ended(profile, limit, has_failed=False)
        availability.report(agent, is_idle=True)
    assert availability.stall() == early
    availability.report("b", Obstacle("login"))
    assert availability.stall() == Obstacle("login")
