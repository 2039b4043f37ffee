"""Describe what a run's agents have used, and what they were denied."""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Iterator

from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import format_time
from fleettrio.integrations.harnesses.allowed import BY_CLIENT, missing_prefixes
from fleettrio.runs.wording.usage import describe_usage, describe_window, total_usage
from fleettrio.schema.runs import RunTask, RunView
from fleettrio.schema.spawns import Permit

__all__ = ("describe_use", "remedy_for_denials")

_MAX_OPTIONS = 6
_COMMAND = re.compile(r"^command: (.*)$", re.MULTILINE)


def describe_use(view: RunView) -> Iterator[str]:
    """Yield a line for the run's tokens, and one for each window as its client last reported it."""
    if usage := total_usage(view):
        yield describe_usage(usage)
    for window in view.quota:
        yield describe_window(window) + f", until {format_time(window.resets_at)}" * bool(window.resets_at)


def remedy_for_denials(tasks: list[RunTask], view: RunView) -> str:
    """Name the options that would have allowed the commands that were denied most often, or return ""."""
    permit = Permit(prefixes=[view.options.check, *view.extra.allow])
    denied = (text for task in tasks for text in task.denied if BY_CLIENT not in text)
    commands = (command for text in denied for command in _COMMAND.findall(text))
    counts = Counter(prefix for command in commands for prefix in missing_prefixes(command, permit))
    prefixes = [prefix for prefix, _ in counts.most_common(_MAX_OPTIONS) if prefix == one_line(prefix, 80)]
    if not (prefixes and any(agent.about for agent in view.agents)):
        return ""
    options = " ".join(f"--allow {shlex.quote(one_line(prefix, 300))}" for prefix in (*view.extra.allow, *prefixes))
    again = "; --again then continues a task with them" * any(task.combined != "yes" for task in tasks if task.denied)
    return f"if you trust the denied commands, repeat `fleettrio run` with {options}{again}"
