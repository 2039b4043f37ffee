"""Describe what a run's agents have used."""

from collections.abc import Iterator

from fleettrio.cli.common.output import format_time
from fleettrio.runs.wording.usage import describe_usage, describe_window, total_usage
from fleettrio.schema.runs import RunView


def describe_use(view: RunView) -> Iterator[str]:
    """Yield a line for the run's tokens, and one for each window as its client last reported it."""
    if usage := total_usage(view):
        yield describe_usage(usage)
    for window in view.quota:
        until = f", until {format_time(window.resets_at)}" if window.resets_at else ""
        yield describe_window(window) + until
