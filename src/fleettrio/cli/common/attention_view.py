"""Fetch and print what needs the operator."""

from __future__ import annotations

from collections import Counter

from fleettrio.cli.common.output import echo, format_time
from fleettrio.client.connection import CallFailed, Client
from fleettrio.schema.attention import AttentionItem, ShowAttention

__all__ = ("fetch_attention", "print_attention")

_SHOWN_PER_KIND = 5
_INDENT = " " * 4


def fetch_attention(client: Client) -> list[AttentionItem] | None:
    """Return the list, or None if the caller is not the operator or the daemon is of an earlier release."""
    if not client.welcome.is_person:
        return None
    try:
        items: list[AttentionItem] = client.call("attention", ShowAttention()).items
    except CallFailed as error:
        if error.reason not in ("no-such-method", "token-socket", "store"):  # `status` reports these as problems
            raise
        return None
    return items


def print_attention(items: list[AttentionItem], *, is_brief: bool = False) -> None:
    """Print each item with its command. If `is_brief`, only count the older tasks and messages."""
    left, hidden = Counter(item.kind for item in items), 0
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
    if any(item.kind == "task" for item in items):
        echo("  to remove an item, or all tasks: fleettrio status --dismiss ID|task")
