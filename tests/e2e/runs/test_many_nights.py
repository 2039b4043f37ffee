"""Over many nights, no task is done twice while HEAD has its work, and none is omitted while HEAD lacks it.

The checker knows only the files in HEAD and the person's commands. To search other seeds, set `NIGHT_SEEDS=FIRST-LAST`.
"""

import os
import re

import pytest

from fleettrio.runs.model.prompts import REST
from fleettrio.testing.fleet import Fleet
from tests.support.many_nights import PROFILE, Person

NIGHTS = 4
CI_SEEDS = (1, 10)
"""Between them, they need a line's place, its later edits, reverts and the follow-ups of earlier nights."""


def seeds():
    first, _, last = os.environ.get("NIGHT_SEEDS", "").partition("-")
    return range(int(first), int(last or first) + 1) if first else CI_SEEDS


def check(person, started, *, is_new):
    for item in person.items:
        text = started.get(item.n)
        has_work = item.is_in(person.repo)
        missing = item.missing_corrections(person.repo)
        if item.is_ticked:
            assert text is None, f"the ticked step {item.n} is done"
        elif has_work and not item.was_dropped:
            assert text is None or (missing and REST in text), f"step {item.n} is done twice"
        elif has_work is False and (is_new or not item.was_dropped):
            assert text is not None, f"step {item.n} is omitted"
            assert REST not in text, f"step {item.n} is taken for begun"
        if not (item.is_ticked or item.was_dropped):
            assert missing <= set(map(int, re.findall(r"Correction (\d+)", text or ""))), (
                f"step {item.n} loses a follow-up"
            )


@pytest.mark.parametrize("seed", seeds())
def test_each_night_does_exactly_what_head_lacks(tmp_path, seed):
    with Fleet(None, "desk", more=PROFILE) as fleet:
        person = Person(fleet["desk"], tmp_path, seed)
        try:
            for night in range(NIGHTS):
                options, started = person.start()
                check(person, started, is_new="--new" in options)
                if night == NIGHTS - 1:
                    break
                if started:
                    report = person.decide()
                    while person.maybe(0.4):
                        person.work()
                    person.merge(report)
                while person.maybe(0.55):
                    person.work()
                if started:
                    person.prune()
                while person.maybe(0.6):
                    person.edit_file()
        finally:
            print(*person.story, sep="\n")
