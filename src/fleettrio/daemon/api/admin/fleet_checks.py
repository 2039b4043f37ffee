"""Diagnose fleet files that conflict, as they do after the owner's host was restored from a backup."""

from __future__ import annotations

from fleettrio.core.gateway import Gateway
from fleettrio.schema import Check

__all__ = ("fleet_file_problems",)

_NAME, _REASON = "fleet file", "fleet-file-conflict"
_TO_OWNER = "`fleettrio host export > fleet.cbor` on {}, then `fleettrio host import fleet.cbor` on the owner's host"


def fleet_file_problems(gateway: Gateway, *, is_owner: bool) -> list[Check]:
    """Report the conflicts that the owner has not merged yet."""
    fleet, roster, problems = gateway.fleet, gateway.roster, []
    if fleet.conflicts:
        revisions = " and ".join(map(str, fleet.conflicts))
        detail = f"the owner signed conflicting revisions ({revisions}); the revocations of all of them apply here"
        fix = "start the owner's daemon, which merges them, or run " + _TO_OWNER.format("this host")
        problems.append(Check(_NAME, False, detail, fix, _REASON))
    for host, peer in sorted(roster.peers.items()):
        if not fleet.trusts(host):
            continue
        if roster.has_conflict(peer):
            detail = f"{host} has another revision {fleet.rev} than this host"
        elif is_owner and peer.trust_rev > fleet.rev:
            detail = f"{host} has revision {peer.trust_rev}, but this host, the owner, has only revision {fleet.rev}"
        else:
            continue
        fix = f"wait until {host} and the owner are both online, or run " + _TO_OWNER.format(host)
        problems.append(Check(f"{_NAME} {host}", False, detail, fix, _REASON))
    return problems
