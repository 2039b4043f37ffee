from fleettrio.bench.benchmarks import projects
from fleettrio.bench.context import Context


def test_a_second_spawn_sends_a_small_share_of_the_repository(monkeypatch, broker):
    monkeypatch.setattr(Context, "broker", lambda _: broker)
    with Context(rounds=1) as context:
        [row] = projects.measure(context, size_mib=5)
    assert 0 < row.measured < 1
