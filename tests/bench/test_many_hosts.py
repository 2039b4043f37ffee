"""The presence benchmark."""

import pytest

from fleettrio.bench.benchmarks.scale import many_hosts


@pytest.mark.release
def test_cpu_and_discovery_are_measured(monkeypatch, context):
    for name, value in {"HOSTS": 8, "_PROGRAMS": 1, "_MEASURE_S": 1.0}.items():
        monkeypatch.setattr(many_hosts, name, value)
    cpu, settle = many_hosts.measure_many_hosts(context)
    assert (cpu.id, settle.id) == ("G10", "G10.settle")
    assert None not in (cpu.measured, settle.measured)
