"""Benchmarks behind `fleettrio bench` and `make gate`.

Most measurements alternate with a *peer*: another library or client that does comparable work in the same run. A *hop*
is one message sent between two hosts through the broker. `benchmarks/README.md` describes the methods.

- Benchmarks: `headline` and the modules in `BENCHMARKS`. `scale` combines `many_agents`, `many_hosts`, `recovery` and
  `growth`; `wire` includes `single_message`; `micro` runs `cases`; `monitoring` includes `first_view` and
  `metrics_cost`.
- Fixtures: `context`, `host_pair`, `in_process`, `delivery_paths`, `peers`, `patches`, `sample_data`,
  `scraper` and `tap`.
- Load generators, started through `processes`: `traffic`, `readers` and `beats`.
- Results: `samples`, `hop_result`, `hop_rounds`, `results`, `environment`, `recorded`, `report` and `plot`.
- Profiler: `profiling` and `flamegraph`. Regression gate: `gate`, `instructions` and `counts`.
"""

from __future__ import annotations

__all__ = ("BENCHMARKS", "HEADLINE")

HEADLINE = "headline"
"""The default run. It samples other benchmarks, so `all` omits it and it is never recorded."""

BENCHMARKS = {
    "commands": "fleettrio.bench.commands",
    "repository": "fleettrio.bench.repository",
    "baseline": "fleettrio.bench.baseline",
    "micro": "fleettrio.bench.micro",
    "wire": "fleettrio.bench.wire",
    "hop": "fleettrio.bench.hop",
    "qos": "fleettrio.bench.qos",
    "latency": "fleettrio.bench.latency",
    "local": "fleettrio.bench.local",
    "scale": "fleettrio.bench.scale",
    "monitoring": "fleettrio.bench.monitoring",
    "failover": "fleettrio.bench.failover",
    "curve": "fleettrio.bench.curve",
    "relay": "fleettrio.bench.relay",
    "bridge": "fleettrio.bench.bridge",
}
"""Benchmark name → module that defines `measure(context) -> Iterator[Row]`, in the order that `all` runs them."""
