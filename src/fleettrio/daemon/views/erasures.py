"""Describe how far each host has erased a message."""

from fleettrio.core.gateway import Gateway
from fleettrio.core.model.rows import ERASED, Erasure, InboxRow, SentRow
from fleettrio.ids import HostId, WallMs
from fleettrio.schema.erasures import HostErasure
from fleettrio.transports.text.sanitise import one_line
from fleettrio.wire.kinds import Kind

PENDING, FAILED, UNREACHABLE = "pending", "failed", "unreachable"


def erasure_views(row: InboxRow | SentRow, gateway: Gateway, now: WallMs) -> list[HostErasure]:
    """Return the state of this host and of each that it asks, or nothing if the message is not erased."""
    if (erasure := gateway.erasures.of(row)) is None:
        return []
    hosts = (gateway.settings.me.host, *sorted((*erasure.confirmed, *erasure.waiting)))
    views = [
        HostErasure(host, *_state(erasure, host, gateway, now), [one_line(path, 500) for path in erasure.kept_on(host)])
        for host in hosts
    ]
    if isinstance(row, SentRow) and row.kind == Kind.COORD:
        views.append(HostErasure(row.to_host, UNREACHABLE, "it is in another fleet; ask its operator to erase it"))
    return views


def _state(erasure: Erasure, host: HostId, gateway: Gateway, now: WallMs) -> tuple[str, str]:
    roster = gateway.roster
    if erasure.is_scrubbed if roster.is_local(host) else host in erasure.confirmed:
        return ERASED, ""
    if not roster.is_local(host) and (roster.is_cut_off(host) or not roster.is_fleet_host(host)):
        return UNREACHABLE, "it is no longer in this fleet; ask its operator to erase it"
    if problem := gateway.erasures.problems.get((erasure.name, host)):
        return FAILED, one_line(problem, 300)
    if host in roster.bridged:
        return PENDING, "it is asked while `fleettrio-bridge run` runs on both hosts"
    return PENDING, "it is offline, and is asked when it returns" if roster.is_offline(host, now) else "no answer yet"
