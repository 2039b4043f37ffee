from fleettrio.bench.benchmarks import projects


def test_a_second_spawn_sends_a_small_share_of_the_repository(context):
    [row] = projects.measure(context, size_mib=5)
    assert 0 < row.measured < 1
