"""The benchmarks that `fleettrio.bench.BENCHMARKS` lists, and the parts that they combine."""
