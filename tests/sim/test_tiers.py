"""A seed's faults select its tier, and the command reports by tier (`tests.sim.tiers`)."""

import math
import re

import pytest

from tests.sim.__main__ import main
from tests.sim.coverage import find_gaps
from tests.sim.faults import CHANCES, HOST_FAULTS, KINDS, WORKLOAD
from tests.sim.mix import select_features
from tests.sim.run import Run
from tests.sim.tiers import MAX_FAULTS, MAX_FEATURES, TOLERATED, Tier, target_tier, tier_of
from tests.sim.world import World


def test_faults_and_features_select_the_tier():
    cases = [
        ((), math.inf, 3, Tier.C),
        (("store-restore", "forgery"), 2, 3, Tier.C),
        (("crash",), 3, 1, Tier.B),
        (("crash",), 2, 4, Tier.B),
        (("crash", "link-loss", "duplicate", "lost-hook", "full-disk"), math.inf, 13, Tier.B),
        (("store-restore",), 2, 4, Tier.A),
        (("crash", "store-restore"), 3, 1, Tier.A),
        (("cloned-state",), 1, 1, Tier.A),
        (("large-skew",), 1, 1, Tier.A),
    ]
    assert [(*case[:3], tier_of(*case[:3])) for case in cases] == cases


def test_a_run_injects_only_what_its_tier_allows():
    for seed in range(30):
        world = World(seed)
        faults = world.faults
        faults.enabled = {*CHANCES, *HOST_FAULTS, "outage"}
        tier = faults.plan(seed, 1, 0.0, 10.0)
        for second in range(2_000):
            world.now = second
            for kind in (*CHANCES, *HOST_FAULTS, "outage"):
                (faults.fires if kind in CHANCES else faults.fires_scheduled)(kind)
        injected = [kind for kind in faults.fault_counts.elements() if kind not in WORKLOAD]
        assert tier is target_tier(seed)
        assert faults.fault_counts["outage"] == 2_000
        if tier is Tier.C:
            assert len(injected) == MAX_FAULTS
        else:
            assert len(injected) > MAX_FAULTS
            assert TOLERATED.issuperset(injected) == (tier is Tier.B)


def test_only_mixed_seeds_of_tier_c_have_few_features():
    assert {target_tier(seed) for seed in range(60) if len(select_features(seed)) > MAX_FEATURES} == {Tier.A, Tier.B}


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_the_report_counts_the_runs_of_each_tier(capsys):
    assert main(["3", "--only", "main", "--seed", "0", "--processes", "1"]) == 0
    assert capsys.readouterr().out.splitlines()[-1].split() == ["all", "0/1", "0/1", "0/1"]


@pytest.mark.release
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_search_draws_seeds_until_its_time_is_up(capsys):
    assert main(["--minutes", "0.05", "--only", "peer-records", "--seed", "0", "--processes", "1"]) == 0
    assert re.search(r"^all .* 0/[1-9]", capsys.readouterr().out, re.MULTILINE)


def test_a_case_that_is_too_rare_is_reported():
    full = Run(2, [], dict.fromkeys((*KINDS, "task-moved"), 1), 0, "")
    empty = Run(5, [], {}, 0, "")
    assert find_gaps({"main": [full, *[empty] * 19]}) == []
    assert len(find_gaps({"main": [full, *[empty] * 20]})) == len(KINDS)
    assert ["sent-offline" in gap for gap in find_gaps({"pools": [full, *[empty] * 99]})] == [True]
