"""The work of `status` and `status --check` once their arguments are parsed, by either click or `cli.quick`."""

from __future__ import annotations

from fleettrio.cli.common.attention_view import fetch_attention, print_attention
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.fleet_view import (
    format_broker,
    print_agent_hints,
    print_header,
    print_link_hints,
    print_problems,
)
from fleettrio.cli.common.outdated import fetch_status
from fleettrio.cli.common.output import echo, format_time, print_json
from fleettrio.client.light import as_dict
from fleettrio.errors import FAILED, NO_BROKER

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from fleettrio.client.link import Link
    from fleettrio.schema import Status
    from fleettrio.schema.attention import AttentionItem


def show_status(connect: Callable[..., Link], *, check: bool = False, as_json: bool = False) -> int:
    """Print the daemon's status and what needs the operator. Without `check`, return 0 even if there are problems."""
    with connect(warns=False) as client:
        found = fetch_status(client)
        attention = fetch_attention(client)
    items = attention.items if attention else None
    if as_json:
        print_json(as_dict(found) | {"attention": items})
    else:
        _print_status(found, items)
    if not check:
        return 0
    if found.broker not in ("standalone", "connected"):
        return NO_BROKER
    return FAILED if found.problems else 0


def _at_broker(found: Status) -> list[tuple[str, str]]:
    """Return the field for what waits at the broker, if it has been counted."""
    if found.waiting_at_broker is None:
        return []
    text = f"{found.waiting_at_broker} at the broker for this host"
    if found.dead_letters is not None:
        text += f"; dead letters: {found.dead_letters}"
    if found.unreported_dead_letters:
        text += f", and {found.unreported_dead_letters} not yet reported"
    if found.dead_letters:
        text += " (fleettrio dlq list)"
    return [("waiting", text)]


def _print_status(found: Status, items: list[AttentionItem] | None) -> None:
    print_header(found)
    refused = ", ".join(f"{one_line(reason, 40)} {count}" for reason, count in sorted(found.refused.items()))
    path = "standard" if found.lane == "stock" else found.lane
    build = f"{found.implementation}, {path} path" if path else found.implementation
    fields = [
        ("daemon", f"version {found.version} ({build}), process {found.pid}"),
        ("started", format_time(found.started_at)),
        ("home", found.home),
        ("broker", format_broker(found, with_cause=False)),
        *_at_broker(found),
        *(("link", one_line(f"{link.host}: {link.state} (ssh {link.ssh})", 400)) for link in found.links),
        ("hosts", f"{len(found.fleet.hosts)}, agents {len(found.fleet.agents)}"),
        ("refused", refused or "none"),
    ]
    for name, value in fields:
        echo(f"  {name:<8} {value}", indent=" " * 11)
    if items:
        print()
        print_attention(items)
    print_link_hints(found.fleet.hosts, found)
    print_agent_hints(found.fleet.agents, found, items)
    print_problems(found)
