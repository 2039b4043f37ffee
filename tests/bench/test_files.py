from fleettrio.bench.benchmarks import files


def test_files_benchmark_saves_every_file_and_memory_stays_bounded(context):
    rate, scaling, *memory = files.measure(context, small=1, large=17)
    assert rate.ratio > 0
    assert scaling.measured > 0
    assert [row.met for row in memory] == [True, True, True], memory
