import pytest

from fleettrio.bench.benchmarks import runs
from fleettrio.bench.context import Context
from tests.support.plugins.forks import set_forking


@pytest.mark.real_exec
def test_all_runs_pass_and_the_runner_stays_small(monkeypatch):
    timed_run = runs._run

    def run(context, project, size, *options, **keywords):
        counts_for_memory = not options
        set_forking(not counts_for_memory)  # a fork starts sooner, but has the memory of its server
        return timed_run(context, project, size, *options, **keywords)

    monkeypatch.setattr(runs, "_run", run)
    with Context(rounds=1) as context:
        task, driver, chain, growth, boundary, memory = runs.measure(context, files=50, sizes=(2, 3))
    assert task.measured == chain.peer == growth.peer > 0
    assert task.ratio == task.peer / task.measured
    assert driver.ratio == task.peer / driver.measured
    assert chain.ratio == task.measured / chain.measured
    assert 0 < memory.measured < 50
    assert (boundary.id, boundary.unit, boundary.goal) == ("runs.boundary", "ms", "≤ 50 ms")
