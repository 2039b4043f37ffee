"""The fleet: the trusted hosts with their keys and grants, as signed by the fleet's owner.

A host may send only the kinds that its grants cover and the kinds that need no grant. See `fleettrio.wire.fleetfile`
for the file format.

The keys of one machine form a series, in which each rotation adds the next generation. The owner replaces a lost
machine by starting a higher series, which revokes all keys of the lower ones.
"""

from collections.abc import Iterable, Mapping

import msgspec

from fleettrio.ids import FleetId, HostId, WallMs
from fleettrio.wire.gids import is_name
from fleettrio.wire.kinds import RECEIPT_KINDS, Kind

__all__ = (
    "ALL_GRANTS",
    "DEFAULT_GRANTS",
    "OWN_GRANTS",
    "SERIES_SIZE",
    "STEERING_GRANTS",
    "Fleet",
    "FleetHost",
    "HostKey",
    "extra_grants",
    "fleet_wide_control",
    "grant_for",
    "is_grant",
    "limited_to",
    "needs_grant",
    "series_of",
    "solo_fleet",
)

DEFAULT_GRANTS = frozenset({"send", "ask", "reply", "broadcast"})
STEERING_GRANTS = frozenset({"peek", "interrupt", "approve", "own"})
"""The grants of `Fleet.may_steer`."""
ALL_GRANTS = DEFAULT_GRANTS | STEERING_GRANTS | {"stop", "pause", "report"}
"""Every grant that names no profile or host."""
OWN_GRANTS = frozenset({"own", "pause", "stop"})
"""The grants that the fleet's owner gives to each of its own machines."""
SERIES_SIZE = 1000
"""The distance between the first generations of two consecutive series."""

_UNRESTRICTED_KINDS = RECEIPT_KINDS | {
    Kind.PRESENCE,
    Kind.PING,
    Kind.PONG,
    Kind.ROSTER_ASK,
    Kind.ROSTER,
    Kind.DIRECTORY,
    Kind.FLEET_FILE,
    Kind.TRACE,
    Kind.TRACED,
    Kind.QUERY,
    Kind.RECALL,
    Kind.WANT,
    Kind.NO_FILES,
    Kind.STEER,
    Kind.STEERED,
}
"""Kinds that every trusted host may send. Whether it is a party to the message concerned is checked elsewhere."""
_GRANT_OF: Mapping[str, str] = {
    Kind.SEND: "send",
    Kind.COORD: "send",
    Kind.CHUNK: "send",
    Kind.REPLY: "reply",
    Kind.ANSWER: "reply",
    Kind.RPC: "reply",
    Kind.ASK: "ask",
    Kind.BROADCAST: "broadcast",
    Kind.PAUSE: "pause",
    Kind.STOP: "stop",
    Kind.SPAWN: "spawn:PROFILE",
}


class HostKey(msgspec.Struct, frozen=True):
    """One generation of a host's Ed25519 public key (32 bytes)."""

    host: HostId
    gen: int
    key: bytes


class FleetHost(msgspec.Struct, frozen=True):
    """A trusted host with its public keys and grants."""

    host: HostId
    keys: tuple[HostKey, ...]
    grants: frozenset[str] = DEFAULT_GRANTS
    not_after: WallMs = WallMs(0)
    """The expiry time of this entry, or 0 for none. Each change of its grants raises it, which orders the changes."""
    coord_id: str = ""
    """In a coordinator's fleet, the name that addresses this host's contact. Empty if the host has no contact."""

    @property
    def series(self) -> int:
        """The series of the newest key."""
        return max(series_of(key.gen) for key in self.keys)

    def replaced_keys(self) -> set[tuple[HostId, int]]:
        """Return the keys of earlier machines, as `Fleet.revoked` lists them."""
        series = self.series
        return {(key.host, key.gen) for key in self.keys if series_of(key.gen) < series}


class Fleet(msgspec.Struct, frozen=True):
    """A revision of the fleet, as its owner signed it."""

    fleet_id: FleetId
    rev: int
    not_after: WallMs
    """The expiry time of this revision, or 0 for none."""
    hosts: Mapping[HostId, FleetHost]
    revoked: frozenset[tuple[HostId, int]]
    """Revoked keys, as `(host, key generation)` pairs."""
    owner_key: bytes
    digest: bytes = b""
    """Identifies the signed revisions that this was read from. Hosts with equal digests trust the same keys."""
    conflicts: tuple[int, ...] = ()
    """The numbers of the conflicting revisions that this combines (`wire.fleetmerge`). Normally empty."""

    def key(self, host: str, gen: int) -> bytes | str:
        """Return the host's public key, or a refusal reason: `unknown-host`, `revoked` or `key-generation`."""
        if (host, gen) in self.revoked:
            return "revoked"
        entry = self.hosts.get(HostId(host))
        if entry is None:
            return "unknown-host"
        return next((key.key for key in entry.keys if key.gen == gen), "key-generation")

    def trusts(self, host: str) -> bool:
        """Return whether `host` has a key that is not revoked."""
        entry = self.hosts.get(HostId(host))
        return entry is not None and any((host, key.gen) not in self.revoked for key in entry.keys)

    def is_revoked(self, host: str) -> bool:
        """Return whether `host` was revoked or removed. Its id cannot be used again."""
        return not self.trusts(host) and any(name == host for name, _ in self.revoked)

    def revoked_hosts(self) -> frozenset[HostId]:
        """Return the hosts that were revoked or removed."""
        return frozenset(host for host, _ in self.revoked if not self.trusts(host))

    def grants(self, host: str) -> frozenset[str]:
        """Return the grants of `host`, or an empty set if it is not in the fleet."""
        entry = self.hosts.get(HostId(host))
        return entry.grants if entry else frozenset()

    def grants_on(self, host: str, target_host: str) -> frozenset[str]:
        """Return the grants of `host` that apply on `target_host`. `GRANT@HOST` is a grant for that host only."""
        parts = (grant.partition("@") for grant in self.grants(host))
        return frozenset(grant for grant, _, where in parts if where in ("", target_host))

    def coord_id(self, host: str) -> str:
        """Return the name that addresses the contact on `host`, or an empty string if it has none."""
        entry = self.hosts.get(HostId(host))
        return entry.coord_id if entry else ""

    def host_of_lead(self, coord_id: str) -> HostId | None:
        """Return the host whose contact has this coordId, if any."""
        return next((host for host, entry in self.hosts.items() if coord_id and entry.coord_id == coord_id), None)

    def allows(self, host: str, kind: str) -> bool:
        """Return whether `host` may send `kind`. The target checks grants that name a host or profile."""
        if HostId(host) not in self.hosts:
            return False
        if kind in _UNRESTRICTED_KINDS:
            return True
        grants = self.grants(host)
        if kind in (Kind.SPAWN, Kind.STOP) and any(grant.startswith(("spawn:", "manage:")) for grant in grants):
            return True
        if kind == Kind.PAUSE and any(grant.startswith("pause@") for grant in grants):
            return True
        return _GRANT_OF.get(kind) in grants or (kind == Kind.CHUNK and "reply" in grants)

    def may_steer(self, host: str, target_host: str, grant: str) -> bool:
        """Return whether the operator of `host` may `peek` at, `interrupt` or `approve` for agents on `target_host`.

        The grant itself applies to the whole fleet. `own` gives all three, but only between hosts that both have it,
        and so does `manage:HOST` on that host.
        """
        return self.same_user(host, target_host) or (self.trusts(host) and grant in self.grants(host))

    def same_user(self, host: str, target_host: str) -> bool:
        """Return whether the operator of `host` is known to be the user of `target_host`.

        That is so if it manages that host, or if both have `own`.
        """
        if "own" in self.grants(host) and "own" in self.grants(target_host) and self.trusts(host):
            return True
        return self.manages(host, target_host)

    def manages(self, host: str, target_host: str) -> bool:
        """Return whether `host` is `target_host`, or has the grant `manage:` for it."""
        return host == target_host or (f"manage:{target_host}" in self.grants(host) and self.trusts(host))

    def is_expired(self, now: WallMs | int) -> bool:
        """Return whether this revision has expired.

        Expiry only causes a warning; the hosts stay trusted.
        """
        return bool(self.not_after) and now > self.not_after


def series_of(gen: int) -> int:
    """Return the series of a key generation. It is 0 for a host's first machine."""
    return gen // SERIES_SIZE


def grant_for(kind: str) -> str:
    """Return the grant needed to send `kind`, or `kind` itself if no grant covers it."""
    return _GRANT_OF.get(kind, kind)


def needs_grant(kind: str) -> bool:
    """Return whether `kind` acts on agents, unlike the receipts and presence that every trusted host may send."""
    return kind in _GRANT_OF


def solo_fleet(fleet_id: FleetId, key: HostKey) -> Fleet:
    """Build the fleet of a standalone host, which is both its only member and its owner."""
    entry = FleetHost(key.host, (key,), ALL_GRANTS)
    return Fleet(fleet_id, 0, WallMs(0), {key.host: entry}, frozenset(), key.key)


def is_grant(grant: str) -> bool:
    plain, at, host = grant.partition("@")
    prefix, _, name = plain.partition(":")
    if at:
        return is_name(host) and (plain == "pause" or (prefix == "spawn" and is_name(name)))
    return grant in ALL_GRANTS or (prefix in ("spawn", "manage") and is_name(name))


def extra_grants(grants: Iterable[str]) -> frozenset[str]:
    """Select the grants that a release before 0.3.0 would reject, and that files therefore store separately."""
    later = (each for each in grants if each in STEERING_GRANTS or each.startswith("manage:") or "@" in each)
    return frozenset(filter(is_grant, later))


def fleet_wide_control(grants: Iterable[str]) -> frozenset[str]:
    """Select the grants that let a host control the agents of every other host."""
    control = ("peek", "interrupt", "approve", "stop", "pause", "spawn:")
    return frozenset(each for each in grants if each.startswith(control) and "@" not in each)


def limited_to(managed: Iterable[str], grants: frozenset[str]) -> frozenset[str]:
    """Return what replaces the `fleet_wide_control` among `grants` on these hosts, where `manage` implies the rest."""
    needed = [each for each in fleet_wide_control(grants) if each.startswith(("pause", "spawn:"))]
    return frozenset(f"{grant}@{host}" for host in managed for grant in needed)
