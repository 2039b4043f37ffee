"""Format metrics in the Prometheus text format. Only this module imports prometheus-client, which loads slowly."""

from collections.abc import Iterator, Mapping, Sequence

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client import Metric as Family
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector

from fleettrio.daemon.metrics.model import Histogram, Metric

_NAMESPACE = "fleettrio"
"""Also prefixes the process metrics, which would otherwise collide with node_exporter's own in a text file."""


class _Scrape(Collector):
    def __init__(self, metrics: Sequence[Metric | Histogram]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterator[Family]:
        return map(_family, self._metrics)


def format_metrics(metrics: Sequence[Metric | Histogram]) -> bytes:
    """Return `metrics`, followed by those of this process. May block."""
    registry = CollectorRegistry()
    registry.register(_Scrape(metrics))
    ProcessCollector(_NAMESPACE, registry=registry)
    return generate_latest(registry)


def _family(metric: Metric | Histogram) -> Family:
    name = f"{_NAMESPACE}_{metric.name}"
    if isinstance(metric, Histogram):
        return HistogramMetricFamily(name, metric.help, metric.buckets, metric.total)
    kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
    family = kind(name, metric.help, labels=metric.labels.split())
    for key, value in metric.values.items() if isinstance(metric.values, Mapping) else [((), metric.values)]:
        family.add_metric([key] if isinstance(key, str) else key, value)
    return family
