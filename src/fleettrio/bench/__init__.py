"""The benchmarks of `fleettrio bench`.

Most measurements alternate with a *peer*: another library or client that does comparable work in the same run. A *hop*
is one message sent between two hosts through the broker. Each benchmark's docstring has its method and limits.

- `benchmarks`: `headline` and the modules in `BENCHMARKS`. `scale` combines `many_agents`, `many_hosts`, `recovery`
  and `growth`; `wire` includes `single_message`; `micro` runs `cases`; `monitoring` includes `first_view`,
  `metrics_cost`, `peek_time` and `overview_time`. The benchmark `growth` is the package `tenfold`.
- Fixtures: `context`, `host_pair`, `in_process`, `delivery_paths`, `peers`, `patches`, `sample_data`, `scraper`,
  `sshd`, `tap`, `busy_agents`, `installed_hook` and `live_blocks`.
- The user's own broker: `user_broker` and `isolation`.
- Load generators, started through `processes`: `traffic`, `readers` and `beats`.
- Results: `samples`, `hop_result`, `hop_rounds`, `results` and `reporting`.
- Profiler: `profiling`. The regression gate is outside the package, in the checkout's `benchmarks/gate`.
"""

HEADLINE = "headline"
"""The default run. It samples other benchmarks, so `all` omits it and it is never recorded."""

BENCHMARKS = {
    "commands": "fleettrio.bench.benchmarks.commands",
    "repository": "fleettrio.bench.benchmarks.repository",
    "tasks": "fleettrio.bench.benchmarks.tasks",
    "baseline": "fleettrio.bench.benchmarks.baseline",
    "micro": "fleettrio.bench.benchmarks.micro",
    "wire": "fleettrio.bench.benchmarks.wire",
    "hop": "fleettrio.bench.benchmarks.hop",
    "qos": "fleettrio.bench.benchmarks.qos",
    "latency": "fleettrio.bench.benchmarks.latency",
    "local": "fleettrio.bench.benchmarks.local",
    "pool": "fleettrio.bench.benchmarks.pool",
    "files": "fleettrio.bench.benchmarks.files",
    "spawn": "fleettrio.bench.benchmarks.projects",
    "runs": "fleettrio.bench.benchmarks.runs",
    "growth": "fleettrio.bench.benchmarks.tenfold",
    "scale": "fleettrio.bench.benchmarks.scale",
    "memory": "fleettrio.bench.benchmarks.scale.memory",
    "monitoring": "fleettrio.bench.benchmarks.monitoring",
    "history": "fleettrio.bench.benchmarks.history",
    "failover": "fleettrio.bench.benchmarks.failover",
    "curve": "fleettrio.bench.benchmarks.curve",
    "relay": "fleettrio.bench.benchmarks.relay",
    "bridge": "fleettrio.bench.benchmarks.bridge",
    "ssh": "fleettrio.bench.benchmarks.ssh",
}
"""Benchmark name → module that defines `measure(context) -> Iterator[Row]`, in the order that `all` runs them."""
