"""Scaling with agents, hosts and queued messages, and recovery from a broker restart."""

from collections.abc import Iterator

from fleettrio.bench.benchmarks.many_agents import measure_many_agents
from fleettrio.bench.benchmarks.scale.growth import measure_growth
from fleettrio.bench.benchmarks.scale.many_hosts import measure_many_hosts
from fleettrio.bench.benchmarks.scale.recovery import measure_recovery
from fleettrio.bench.context import Context
from fleettrio.bench.results import Row


def measure(context: Context) -> Iterator[Row]:
    yield from measure_many_agents(context)
    yield from measure_many_hosts(context)
    yield from measure_recovery(context)
    yield from measure_growth(context)
