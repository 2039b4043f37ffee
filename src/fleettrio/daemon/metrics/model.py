"""The values of one scrape, detached from the daemon's state so that another thread may format them."""

from collections.abc import Mapping
from typing import Any, NamedTuple


class Metric(NamedTuple):
    """A counter if `name` ends in `_total`, and otherwise a gauge. The name lacks the `fleettrio_` prefix."""

    name: str
    help: str
    values: float | Mapping[Any, float]
    """A number, or one for each label value. With several labels, the keys are tuples."""
    labels: str = ""
    """The label names, separated by spaces."""


class Histogram(NamedTuple):
    """A histogram without labels."""

    name: str
    help: str
    buckets: list[tuple[str, float]]
    """Each upper bound with its cumulative count. The last bound is `+Inf`."""
    total: float
