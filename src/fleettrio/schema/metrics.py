"""The daemon's Prometheus metrics."""

import msgspec

from fleettrio.schema.base import Empty, Methods

__all__ = ("METHODS", "Metrics")


class Metrics(msgspec.Struct):
    """The daemon's metrics. Any local caller may read them, with or without a token."""

    text: str
    """The metrics in the Prometheus text format."""


METHODS: Methods = {"metrics": (Empty, Metrics)}
