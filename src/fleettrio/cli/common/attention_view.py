"""Fetch and print what needs the operator."""

from __future__ import annotations

from fleettrio.cli.common.output import echo, format_time
from fleettrio.client.errors import CallFailed

TYPE_CHECKING = False
if TYPE_CHECKING:
    from fleettrio.client.link import Link
    from fleettrio.schema.attention import Attention, AttentionItem

_SHOWN_PER_KIND = 5
_INDENT = " " * 4


def fetch_attention(client: Link) -> Attention | None:
    """Return the list, or None if the caller is not the operator or the daemon cannot give it."""
    if not client.welcome.is_person:
        return None
    try:
        attention: Attention = client.call("attention", {})
    except CallFailed as error:
        if error.reason not in ("daemon-outdated", "token-socket", "store"):  # `status` reports these as problems
            raise
        return None
    return attention


def print_runs(attention: Attention) -> None:
    """Print each unfinished run that is not among the items, with the command that shows it."""
    listed = {item.id for item in attention.items}
    if runs := [run for run in attention.runs if run.id not in listed]:
        for run in runs:
            echo(f"{run.text} in {run.preview}", indent="  ")
            print(f"{_INDENT}{run.command}")
        print()


def print_attention(items: list[AttentionItem], *, is_brief: bool = False) -> None:
    """Print each item with its command. If `is_brief`, only count the older tasks and messages."""
    kinds = [item.kind for item in items]
    left, hidden = {kind: kinds.count(kind) for kind in set(kinds)}, 0
    echo("needs you:")
    for item in items:
        left[item.kind] -= 1
        if is_brief and item.kind in ("task", "message") and left[item.kind] >= _SHOWN_PER_KIND:
            hidden += 1
            continue
        label = "" if item.kind in ("unreached", "more") else f"{item.id}  {format_time(item.since)}  "
        until = f", until {format_time(item.until)}" if item.until else ""
        echo(f"  {label}{item.text}{until}", indent=_INDENT)
        if item.preview and item.kind != "unreached":
            echo(f"{_INDENT}│ {item.preview}", indent=f"{_INDENT}│ ")
        print(f"{_INDENT}{item.command}")
    if hidden:
        echo(f"  and {hidden} older tasks and messages: fleettrio status")
    if "task" in kinds:
        echo("  to remove an item, or all tasks: fleettrio status --dismiss ID|task")
