"""The outcomes that a reboot, a full disk or late changes replace."""

import pytest

from fleettrio.runs.model import states
from fleettrio.runs.model.records import Attempt, Task


def attempt(**fields):
    return Attempt(agent="one", started_at=0, boot="first", commit="answered", **fields)


@pytest.mark.parametrize(
    ("failure", "boot", "outcome"),
    [("error", "first", "error"), ("error", "next", "reboot"), ("worker-failed", "next", "worker-failed")],
)
def test_reboot_excuses_a_failure_unless_the_agent_reported_it(failure, boot, outcome):
    assert states.unanswered(attempt(), failure, boot) == outcome


@pytest.mark.parametrize(
    ("before", "last_commit", "lacked_space", "after"),
    [
        ("passed", "answered", True, "passed"),
        ("cancelled", "", True, "cancelled"),
        ("unchecked", "answered", True, "disk-full"),
        ("no-change", "later", True, "disk-full"),
        ("no-change", "later", False, "unclean"),
        ("passed", "later", False, "unclean"),
        ("no-change", "answered", False, "no-change"),
    ],
)
def test_outcome_is_revised_once_the_agent_has_ended(before, last_commit, lacked_space, after):
    ended = attempt(outcome=before)
    states.revise(Task(n=1, key="", title="", text="", history=[ended]), last_commit, lacked_space=lacked_space)
    assert ended.outcome == after
