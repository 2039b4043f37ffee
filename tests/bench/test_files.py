from fleettrio.bench.benchmarks import files
from fleettrio.bench.context import Context


def test_files_benchmark_saves_every_file_and_memory_stays_bounded(monkeypatch, broker):
    monkeypatch.setattr(Context, "broker", lambda _: broker)
    with Context(rounds=1) as context:
        rate, scaling, *memory = files.measure(context, small=2, large=20)
    assert rate.ratio > 0
    assert scaling.measured > 0
    assert [row.met for row in memory] == [True, True, True], memory
