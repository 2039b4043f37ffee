"""Exit code 0 is true after these pairs of events. The release set has all pairs."""

import pytest

from fleettrio.errors import FAILED
from tests.support.eventful_nights import EventfulNight
from tests.support.laptops import Laptop
from tests.support.nights import DONE, UnconfinedNight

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


def test_the_own_branch_of_a_settled_task_is_not_the_checked_work(tmp_path, monkeypatch):
    script = [(f"echo {name} > {name}", DONE) for name in ("one", "two", "glue")]
    night = UnconfinedNight(
        tmp_path, monkeypatch, script, tasks=2, settle=True, check="test ! -e one -o ! -e two -o -e glue"
    )
    laptop = Laptop(night, tmp_path)
    laptop.repo.git("cherry-pick", *(task.commit for task in laptop.review().view.tasks))
    assert (laptop.review().view.summary.exit_code, laptop.review().assessment.advice) == (FAILED, "update")

    laptop.update()
    summary = laptop.review().view.summary
    assert (summary.exit_code, summary.combined.check) == (FAILED, "failed")
