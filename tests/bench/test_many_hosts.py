"""The presence benchmark compares with an earlier release where it can."""

import pytest

from fleettrio.bench.benchmarks.scale import many_hosts
from fleettrio.bench.releases import ReleaseUnavailable, unpack


@pytest.mark.parametrize(("ours", "status"), [(3.4, "met"), (3.6, "missed")])
def test_goal_is_a_share_of_the_releases_cpu(monkeypatch, tmp_path, ours, status):
    monkeypatch.setattr(many_hosts, "_install_release", lambda _: tmp_path)
    monkeypatch.setattr(many_hosts, "_one_round", lambda *_: (1.0, [5.0, ours, 10.0]))
    cpu, _ = many_hosts.measure_many_hosts(None)
    assert (cpu.measured, cpu.peer, cpu.status) == (ours, 10.0, status)


@pytest.mark.release
def test_outside_a_checkout_the_cpu_is_measured_without_a_ratio(monkeypatch, context):
    for name, value in {"checkout": lambda: None, "HOSTS": 8, "_PROGRAMS": 1, "_MEASURE_S": 1.0}.items():
        monkeypatch.setattr(many_hosts, name, value)
    cpu, settle = many_hosts.measure_many_hosts(context)
    assert (cpu.id, settle.id) == ("G10", "G10.settle")
    assert None not in (cpu.measured, settle.measured)
    assert (cpu.ratio, cpu.goal) == (None, "")
    assert "release 0.2" in cpu.notes[0]


def test_release_is_unavailable_without_git_history(tmp_path):
    with pytest.raises(ReleaseUnavailable, match="2bdfd84"):
        unpack(tmp_path, "0.2", tmp_path)
