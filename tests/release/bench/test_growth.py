"""The benchmark `growth` at a small size, and the gate's counts of its scenarios."""

import pytest

from benchmarks.gate.bounds import compare, read_gates
from benchmarks.gate.plants import PLANTS
from benchmarks.gate.scenarios import count_scenarios
from fleettrio.bench.benchmarks import tenfold
from fleettrio.bench.benchmarks.tenfold.meter import metered
from fleettrio.bench.context import Context
from fleettrio.bench.processes import MeasurementFailed
from tests.architecture.sources import ROOT

pytestmark = pytest.mark.real_exec


@pytest.fixture
def context():
    with Context(rounds=1) as context:
        yield context


def test_a_longer_plan_costs_more_and_a_settlement_is_compared_with_a_task(context):
    sizes = {"plan": (1, 5), "files": (5, 50)}
    scenarios = {name: tenfold.SCENARIOS[name]._replace(sizes=each) for name, each in sizes.items()}
    rows = {row.id: row for row in tenfold.measure(context, scenarios)}
    assert rows["growth.plan.cpu"].ratio < 1
    assert rows["growth.plan.memory"].measured > 20
    assert (rows["growth.settlement"].peer_name, rows["growth.settlement"].ratio > 0) == ("task", True)


def test_a_failing_command_has_no_cost(context):
    with metered(context.folder / "host", "") as meter, pytest.raises(MeasurementFailed, match="exit"):
        meter.time("trace", "trace", "no-such-id")
    assert meter.costs == {}


def test_the_steps_of_a_drop_repeat_and_the_plant_exceeds_their_bound(context):
    first, second, planted = (
        count_scenarios(context.folder, ["drop"], code) for code in ("", "", PLANTS["growth"].code(None, {}))
    )
    assert second == pytest.approx(first, rel=0.05)
    gates = read_gates(ROOT / "benchmarks" / "gates.toml")
    assert [bound.name for bound in compare(gates, {"growth": first}) if not bound.is_met] == []
    assert [bound.name for bound in compare(gates, {"growth": planted}) if not bound.is_met] == ["growth: drop-steps"]
