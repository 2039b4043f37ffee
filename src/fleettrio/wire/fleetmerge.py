"""Merge revisions of a fleet that conflict.

An owner that was restored from a backup signs revisions that do not descend from those it signed before, so a higher
revision can lack what a lower one has. The files do not name their ancestors; their contents decide.

Invariants:
1. A revoked key stays revoked, and a revoked host has all its keys revoked, whichever revision lists them. So
   has a machine that was replaced.
2. A host that either revision lists stays listed, unless the other removed it.
3. If both revisions list a host, the entry that was changed last wins, and on a tie that of the higher revision.
4. Merging a revision with one of its ancestors changes nothing.
"""

from collections.abc import Iterable

import msgspec

from fleettrio.ids import HostId
from fleettrio.wire.fleet import Fleet, FleetHost, series_of

__all__ = ("is_news", "merge", "newest_first", "supersedes")


def newest_first(fleets: Iterable[Fleet]) -> list[Fleet]:
    """Sort revisions in the order on which all hosts agree."""
    return sorted(fleets, key=lambda fleet: (fleet.rev, fleet.digest), reverse=True)


def merge(fleets: Iterable[Fleet]) -> Fleet:
    """Return the highest revision, with what the others add to it."""
    fleets = newest_first(fleets)
    entries = sorted((entry for fleet in fleets for entry in fleet.hosts.values()), key=lambda entry: -entry.not_after)
    hosts: dict[HostId, FleetHost] = {}
    for entry in entries:
        hosts[entry.host] = _with_keys(hosts.get(entry.host, entry), entry)
    revoked = {key for fleet in fleets for key in fleet.revoked}
    revoked.update(*(entry.replaced_keys() for entry in hosts.values()))
    for fleet in fleets:
        for host in filter(hosts.__contains__, fleet.revoked_hosts()):
            revoked.update((host, key.gen) for key in hosts[host].keys)
            if host not in fleet.hosts:
                del hosts[host]
    leads = set[str]()
    for host, entry in hosts.items():  # a contact id names one host
        if entry.coord_id in leads:
            hosts[host] = msgspec.structs.replace(entry, coord_id="")
        elif entry.coord_id:
            leads.add(entry.coord_id)
    not_after = max(fleet.not_after for fleet in fleets)
    return msgspec.structs.replace(fleets[0], hosts=hosts, revoked=frozenset(revoked), not_after=not_after)


def supersedes(newer: Fleet, older: Fleet) -> bool:
    """Return whether `newer` is a higher revision to which `older` adds nothing."""
    if newer.rev <= older.rev:
        return False
    merged = merge((newer, older))
    return (merged.hosts, merged.revoked) == (newer.hosts, newer.revoked)


def is_news(fleet: Fleet, current: Fleet) -> bool:
    """Return whether a host that has `current` may need `fleet`."""
    return fleet.digest != current.digest and not supersedes(current, fleet)


def _with_keys(entry: FleetHost, other: FleetHost) -> FleetHost:
    """Add the keys that only `other` lists, except in a series where the two have different keys for one generation."""
    own = {key.gen: key for key in entry.keys}
    disputed = {series_of(key.gen) for key in other.keys if own.get(key.gen, key) != key}
    keys = {*entry.keys, *(key for key in other.keys if series_of(key.gen) not in disputed)}
    if len(keys) == len(entry.keys):
        return entry
    return msgspec.structs.replace(entry, keys=tuple(sorted(keys, key=lambda key: key.gen)))
