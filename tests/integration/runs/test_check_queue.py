"""The order in which a host's set-ups and checks run."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleettrio.runs.runner.check_queue import turn
from fleettrio.testing.waiting import wait_until


def at_once(folder, limit=1):
    return turn(folder, "now", limit, lambda _: False, is_first=False)


def test_turns_are_taken_in_order_but_a_starting_run_goes_first(tmp_path):
    waits_for = {}
    order = []

    def take(name):
        with turn(tmp_path, name, 1, lambda ahead: waits_for.setdefault(name, ahead), is_first=name == "starting"):
            order.append(name)

    with ThreadPoolExecutor(12) as pool, at_once(tmp_path):
        for name in (*"kjihgfedcba", "starting"):
            pool.submit(take, name)
            wait_until("it waits", lambda name=name: name in waits_for)
    assert (order, set(waits_for.values())) == (["starting", *"kjihgfedcba"], {"now"})


@pytest.mark.parametrize(
    ("limits", "turns"), [((2, 2, 2), [True, True, False]), ((1, 2), [True, False]), ((2, 1), [True, False])]
)
def test_turns_overlap_only_as_far_as_each_allows(tmp_path, limits, turns):
    def take(limit, *rest):
        with at_once(tmp_path, limit) as has_turn:
            return [has_turn, *(take(*rest) if rest else ())]

    assert take(*limits) == turns


def test_a_turn_ends_with_its_process(tmp_path):
    program = """
import os, pathlib, sys
from fleettrio.runs.runner.check_queue import turn
with turn(pathlib.Path(sys.argv[1]), "killed", 1, bool, is_first=False):
    os._exit(0)
"""
    subprocess.run([sys.executable, "-c", program, tmp_path], check=True)
    assert len(list(tmp_path.iterdir())) == 1
    with at_once(tmp_path) as has_turn:
        assert has_turn
