"""Compatibility re-export of `fleettrio.transports.harness`."""

from fleettrio.transports.harness import (
    Harness,
    Reading,
    harness_names,
    harness_of,
    load_harness,
    not_ready,
    parse_harness,
    read_screen,
)

__all__ = (
    "Harness",
    "Reading",
    "harness_names",
    "harness_of",
    "load_harness",
    "not_ready",
    "parse_harness",
    "read_screen",
)
