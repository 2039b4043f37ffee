"""Who is where: this host's entities, and those of other hosts as their signed presence says.

Here is how that changes; what is read of it stands in `directory`.

Rules:
1. A peer's entities are kept while it beats with the `rosterRev` we know; another one means: ask it (ROSTER_ASK).
2. A host not heard for 3 beats reads `unknown`; nothing vanishes. Nothing is judged by the roster in a session's first
   2 beats (*settling*).
3. An entity entry that the known roster of its host has overtaken changes nothing (beats: `hearing`).
4. Who is gone keeps the name it had, for showing: what it sent may land later. Nothing goes there by that name, and it
   is not said while another agent of that host bears it.
5. The roster informs. It is in no security decision: a gid proves its host by itself.

What is read of the roster: who an address means, what somebody is called, who is heard and who is not.

Entities by their gid, found by their names as well: what a person types is a name, and there may be a thousand.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterable, Iterator
from typing import Generic, TypeVar

import msgspec

from fleettrio.core.model.envelopes import GatewayIdentity, gateway_of
from fleettrio.core.model.rows import Entity, Peer, PeerEntity
from fleettrio.core.model.topology import inbox_of
from fleettrio.ids import Gid, HostId, WallMs

__all__ = (
    "BEAT_S",
    "MOST_AHEAD_MS",
    "SILENT_MS",
    "NameIndex",
    "RemoteIndex",
    "Roster",
    "Target",
    "UnknownRecipient",
)

E = TypeVar("E", bound=Entity | PeerEntity)

BEAT_S = 5.0
SILENT_MS = int(3 * BEAT_S * 1000)

MOST_ENTITIES = 4_096
"""Of one host: another one may be hostile, and memory is not endless."""
MOST_GONE = 4_096
"""Names kept of agents that are gone; of older ones, and of all after a restart, the gid is shown."""
MOST_AHEAD_MS = 24 * 60 * 60 * 1000
"""An epoch further ahead of the wall clock than this was taken from a clock that was wrong."""


class NameIndex(dict[Gid, E], Generic[E]):
    """Changed by `d[gid] = entity`, `d.pop(gid)` and `d.clear()` alone; `changes` counts them."""

    def __init__(self, entities: Iterable[E] = ()) -> None:
        super().__init__()
        self.changes = 0
        self._by_name: dict[str, dict[Gid, None]] = {}
        for entity in entities:
            self[entity.gid] = entity

    def named(self, name: str) -> list[E]:
        return [self[gid] for gid in self._by_name.get(name, ())]

    def __setitem__(self, gid: Gid, entity: E) -> None:
        before = self.get(gid)
        if before is None or before.name != entity.name:
            if before is not None:
                self._unname(before)
            self._by_name.setdefault(entity.name, {})[gid] = None
        self.changes += 1
        super().__setitem__(gid, entity)

    def pop(self, gid: Gid) -> E:  # type: ignore[override]
        """Raises `KeyError` when there is none."""
        self.changes += 1
        entity = super().pop(gid)
        self._unname(entity)
        return entity

    def clear(self) -> None:
        self.changes += 1
        super().clear()
        self._by_name.clear()

    def _unname(self, entity: E) -> None:
        namesakes = self._by_name[entity.name]
        del namesakes[entity.gid]
        if not namesakes:
            del self._by_name[entity.name]


class RemoteIndex(NameIndex[PeerEntity]):
    """Those of other hosts, found by their host, too: each of many hosts has a few."""

    def __init__(self, entities: Iterable[PeerEntity] = ()) -> None:
        self._by_host: dict[HostId, dict[Gid, None]] = {}
        super().__init__(entities)

    def of_host(self, host: HostId) -> tuple[PeerEntity, ...]:
        return tuple(self[gid] for gid in self._by_host.get(host, ()))

    def count(self, host: HostId) -> int:
        return len(self._by_host.get(host, ()))

    def __setitem__(self, gid: Gid, entity: PeerEntity) -> None:
        if (before := self.get(gid)) is not None and before.host != entity.host:
            self.pop(gid)
        self._by_host.setdefault(entity.host, {})[gid] = None
        super().__setitem__(gid, entity)

    def pop(self, gid: Gid) -> PeerEntity:  # type: ignore[override]
        entity = super().pop(gid)
        there = self._by_host[entity.host]
        del there[gid]
        if not there:
            del self._by_host[entity.host]
        return entity

    def clear(self) -> None:
        super().clear()
        self._by_host.clear()


class Target(msgspec.Struct, frozen=True):
    """Where a message goes: a gid and the host it lives on."""

    gid: Gid
    host: HostId
    name: str
    takes: str


class UnknownRecipient(msgspec.Struct, frozen=True):
    message: str
    hint: str


def _there(other: PeerEntity) -> Target:
    return Target(other.gid, other.host, other.name, other.takes)


class Roster:
    def __init__(
        self,
        me: GatewayIdentity,
        entities: Iterable[Entity],
        peers: Iterable[Peer],
        others: Iterable[PeerEntity],
        rev: int,
        fleet_hosts: Iterable[HostId] = (),
    ) -> None:
        self._me = me
        self.fleet_hosts = frozenset(fleet_hosts)
        """The hosts of the fleet file, heard or not."""
        self.trust_rev = 0
        """The revision of that file."""
        here = {e.gid: e for e in entities}
        self.entities: NameIndex[Entity] = NameIndex(e for e in here.values() if e.status != "starting")
        self.starting: dict[Gid, Entity] = {gid: e for gid, e in here.items() if e.status == "starting"}
        """Agents that are being started: they hold their names already, and nobody can send to them."""
        self.seen_starting: set[Gid] = set()
        """Those of them that reported a state themselves."""
        self.peers: dict[HostId, Peer] = {p.host: p for p in peers}
        self.others = RemoteIndex(others)
        self._resolved: dict[str, Target] = {}
        self._resolved_at = (0, 0)
        """What addresses mean, as of so many changes here and elsewhere: most messages go where others went."""
        self._gone: dict[Gid, tuple[str, HostId]] = {}
        """What those that are gone were called, and where; the latest last."""
        self.rev = rev
        self._heard_this_session: set[HostId] = set()

    def by_name(self, name: str) -> Entity | None:
        """The entity here that holds `name`, one that is only being started included."""
        here = (*self.entities.named(name), *(e for e in self.starting.values() if e.name == name))
        return next(iter(here), None)

    def of_session(self, session: str) -> Entity | None:
        """The entity here whose harness calls its session so: one that is there before one that is away."""
        found = [e for e in self.entities.values() if session and e.session == session]
        return min(found, key=lambda e: e.status == "away", default=None)

    def place(self, gid: Gid) -> tuple[str, str]:
        """Repository and HEAD of an entity's work tree, as it was last announced; empty where it has none."""
        entity = self.entities.get(gid) or self.others.get(gid)
        return (entity.repo, entity.head) if entity else ("", "")

    # --- other hosts

    def is_of_fleet(self, host: HostId) -> bool:
        return host == self._me.host or host in self.fleet_hosts

    def is_own(self, host: HostId) -> bool:
        return host == self._me.host

    def is_silent(self, host: HostId, wall: WallMs) -> bool:
        """True when `host` has said that it leaves, or has not been heard for 3 beats (or ever)."""
        peer = self.peers.get(host)
        is_heard = peer is not None and not peer.has_left and wall - peer.heard_at <= SILENT_MS
        return host != self._me.host and not is_heard

    def why_not_spoken(self, host: HostId, kind: str) -> str:
        """Why `host` would refuse this kind, as a sentence; empty when it acts on it, or nobody knows yet."""
        peer = self.peers.get(host)
        if peer is None or not peer.kinds or kind in peer.kinds:
            return ""
        return f"{host} runs fleettrio {peer.version}, which does not know {kind}"

    def unheard(self) -> list[HostId]:
        """The fleet's other hosts of which no beat was ever taken."""
        heard = {peer.host for peer in self.peers.values() if peer.heard_at}
        return sorted(self.fleet_hosts - heard - {self._me.host})

    def strangers(self) -> list[HostId]:
        """Hosts of which no beat was ever taken."""
        return [peer.host for peer in self.peers.values() if not peer.heard_at]

    def of_host(self, host: HostId) -> tuple[PeerEntity, ...]:
        """What is known to live there."""
        return self.others.of_host(host)

    # --- groups

    def members(self, to: str) -> list[Target]:
        """Who takes what goes to this broadcast key, as far as is known here."""
        return [
            Target(entity.gid, host, entity.name, entity.takes)
            for entity, host in self._everybody()
            if entity.status not in ("stopping", "gone") and inbox_of(entity.gid, entity.takes, entity.groups).takes(to)
        ]

    def _everybody(self) -> Iterator[tuple[Entity | PeerEntity, HostId]]:
        """Everybody here, and on the hosts that are of the fleet still."""
        yield from ((entity, self._me.host) for entity in self.entities.values())
        yield from ((other, other.host) for other in self.others.values() if other.host in self.fleet_hosts)

    # --- names

    def knows(self, gid: Gid) -> bool:
        return gid in self.entities or gid in self.others

    def address(self, gid: Gid, host: HostId) -> str:
        """`name@host` for showing, also of who is gone; a short gid where no name is known."""
        if gid == self._me.gid:
            return f"gateway@{self._me.host}"
        if gid in self.entities:
            return f"{self.entities[gid].name}@{self._me.host}"
        if gid in self.starting:
            return f"{self.starting[gid].name}@{self._me.host}"
        if gid in self.others:
            return f"{self.others[gid].name}@{host or self.others[gid].host}"
        if host and gid == gateway_of(self._me.fleet_id, host):
            return host
        name, home = self._gone.get(gid, ("", host))
        if name and not self._is_borne(name, home):
            return f"{name}@{host or home}"
        return f"{gid[:8]}@{host}" if host else gid[:8]

    def _is_borne(self, name: str, host: HostId) -> bool:
        here = host == self._me.host
        return self.by_name(name) is not None if here else any(e.host == host for e in self.others.named(name))

    def resolve(self, address: str) -> Target | UnknownRecipient:
        """The one entity that `address` means: `name`, `name@host`, a gid, `role:<role>[@host]`,
        `session:<id>` (of this host)."""
        changes = (self.entities.changes, self.others.changes)
        if changes != self._resolved_at:
            self._resolved, self._resolved_at = {}, changes
        if (known := self._resolved.get(address)) is not None:
            return known
        found = self._matches(address)
        if len(found) == 1:
            return self._resolved.setdefault(address, found[0])
        name, at, host = address.partition("@")
        if at and not host:  # as of a variable that is empty: a namesake here is not who was meant
            return UnknownRecipient(f"{address!r} names no host", f"{name}@HOST, or {name} alone")
        if not found and host in ("", self._me.host) and any(e.name == name for e in self.starting.values()):
            return UnknownRecipient(f"{name} is being started and takes no messages yet", "`fleettrio list` shows when")
        if len(found) > 1:
            choices = ", ".join(sorted(f"{t.name}@{t.host}" for t in found))
            return UnknownRecipient(f"{address!r} means more than one agent: {choices}", "name one with its host")
        if host in self.unheard():
            text = f"{address}: {host} is in the fleet but has not been heard yet (its agents are not known)"
            return UnknownRecipient(text, f"`fleettrio ping {host}`, or wait a few seconds after `up`")
        near = self._near(address, name)
        if host and host not in {self._me.host, *self.fleet_hosts, *self.peers}:
            hosts = ", ".join(sorted({self._me.host, *self.fleet_hosts, *self.peers}))
            hint = f"did you mean {' or '.join(near)}?" if near else f"hosts known here: {hosts}"
            return UnknownRecipient(f"no host {host!r} is known here", hint)
        hint = f"did you mean {' or '.join(near)}?" if near else "`fleettrio list` shows who is there"
        return UnknownRecipient(f"no agent {address!r} is known here", hint)

    def resolve_here(self, address: str) -> Target | UnknownRecipient:
        """As `resolve`, where a wrong guess does harm: without a host it means one of this host, and no other one."""
        found = self.resolve(address)
        if isinstance(found, UnknownRecipient) or found.host == self._me.host:
            return found
        if "@" in address or address == found.gid:
            return found
        return UnknownRecipient(f"no {address} is here", f"did you mean {found.name}@{found.host}?")

    def matching(self, address: str) -> tuple[Target, ...]:
        """Every entity that `address` can mean: all of a role."""
        return tuple(self._matches(address))

    def _near(self, address: str, name: str) -> list[str]:
        """Addresses much like the one given, of agents that exist."""
        addresses = sorted(f"{t.name}@{t.host}" for t in self._all())
        by_name = {t.name: f"{t.name}@{t.host}" for t in self._all()}
        return difflib.get_close_matches(address, addresses, 3, 0.6) or [
            by_name[n] for n in difflib.get_close_matches(name, by_name, 3, 0.6)
        ]

    def _matches(self, address: str) -> list[Target]:
        gid = Gid(address)
        if here := self.entities.get(gid):
            return [self._here(here)]
        if there := self.others.get(gid):
            return [_there(there)]
        name, at, host = address.partition("@")
        if at and not host:
            return []
        if name.startswith("session:"):
            entity = self.of_session(name.removeprefix("session:"))
            return [self._here(entity)] if entity is not None and host in ("", self._me.host) else []
        if name.startswith("role:"):
            role = name.removeprefix("role:")
            return [t for t in self._all() if host in ("", t.host) and self._role(t.gid) == role]
        if host in ("", self._me.host) and (named := self.entities.named(name)):
            return [self._here(entity) for entity in named]
        return [_there(other) for other in self.others.named(name) if host in ("", other.host)]

    def _role(self, gid: Gid) -> str:
        entity: Entity | PeerEntity | None = self.entities.get(gid) or self.others.get(gid)
        return entity.role if entity else ""

    def _all(self) -> Iterator[Target]:
        yield from map(self._here, self.entities.values())
        yield from map(_there, self.others.values())

    def _here(self, entity: Entity) -> Target:
        return Target(entity.gid, self._me.host, entity.name, entity.takes)

    def set_fleet(self, rev: int, hosts: Iterable[HostId]) -> None:
        """Record the revision and the hosts of the fleet file."""
        self.trust_rev, self.fleet_hosts = rev, frozenset(hosts)

    # --- own entities

    def begin(self, rev: int, wall: WallMs) -> None:
        """Revisions go on from `rev`. What a clock that was ahead left in the rows is made sayable again."""
        self.rev = rev
        for e in list(self.entities.values()):
            if e.rev > self.rev or e.since > wall:
                self.entities[e.gid] = msgspec.structs.replace(e, rev=min(e.rev, self.rev), since=min(e.since, wall))

    def put(self, entity: Entity) -> Entity:
        """Add or change an entity of this host; returns it with the roster revision it got."""
        self.rev += 1
        entity = msgspec.structs.replace(entity, rev=self.rev)
        self.entities[entity.gid] = entity
        return entity

    def takes(self, gid: Gid) -> str:
        """How an agent here takes messages: `push` or `pull`; `push` as well for one that is gone."""
        entity = self.entities.get(gid)
        return entity.takes if entity else "push"

    def drop(self, gid: Gid) -> Entity:
        self.rev += 1
        entity = self.entities.pop(gid)
        self._keep_name(gid, entity.name, self._me.host)
        return entity

    # --- other hosts

    def session_opened(self) -> None:
        self._heard_this_session.clear()

    def beat(self, peer: Peer) -> tuple[Peer, bool, bool] | None:
        """Take a beat. Returns the peer to record, whether it is the first of this session, whether its roster is
        another one than we know; None for the one that we took last."""
        known = self.peers.get(peer.host)
        if known and (peer.epoch, peer.seq) == (known.epoch, known.seq):
            return None
        rev_differs = known is None or known.epoch != peer.epoch or known.roster_rev != peer.roster_rev
        merged = msgspec.structs.replace(
            peer,
            roster_rev=known.roster_rev if known and known.epoch == peer.epoch else -1,
            refuses_us=known.refuses_us if known else "",
            we_refuse="",
        )
        self.peers[peer.host] = merged
        is_first = peer.host not in self._heard_this_session
        self._heard_this_session.add(peer.host)
        return merged, is_first, rev_differs

    def note_refusal(self, host: HostId, *, by_us: str | None = None, by_them: str | None = None) -> Peer:
        peer = self.peers.get(host, Peer(host=host))
        peer = msgspec.structs.replace(
            peer,
            we_refuse=peer.we_refuse if by_us is None else by_us,
            refuses_us=peer.refuses_us if by_them is None else by_them,
        )
        self.peers[host] = peer
        return peer

    def note_offset(self, host: HostId, offset_ms: int) -> Peer:
        """A presence refused for its time still says how far that host's clock is off."""
        peer = msgspec.structs.replace(self.peers.get(host, Peer(host=host)), offset_ms=offset_ms)
        self.peers[host] = peer
        return peer

    def forget(self, host: HostId) -> None:
        """Nothing is known of `host` any more."""
        self.peers.pop(host, None)
        self._heard_this_session.discard(host)
        for entity in self.of_host(host):
            self.others.pop(entity.gid)

    def announced(self, entity: PeerEntity) -> tuple[bool, Peer | None]:
        """An entity entry of a peer: whether it is news, and the peer when its known revision moved on by just that."""
        peer, known = self.peers.get(entity.host), self.others.get(entity.gid)
        if (peer and entity.rev <= peer.roster_rev) or (known and entity.rev < known.rev):
            return False, None
        if not self._keep(entity):
            return False, None
        if peer and entity.rev == peer.roster_rev + 1:
            peer = msgspec.structs.replace(peer, roster_rev=entity.rev)
            self.peers[peer.host] = peer
            return True, peer
        return True, None

    def replaced(
        self, host: HostId, rev: int, entities: Iterable[PeerEntity], *, is_first: bool, is_last: bool
    ) -> Peer | None:
        """A part of the whole roster of `host`; the first part clears what was known, the last one makes it whole."""
        if is_first:
            for known in self.of_host(host):
                self._let_go(known.gid)
        for entity in entities:
            self._keep(entity)
        peer = self.peers.get(host)
        if peer is None or not is_last:
            return None
        peer = msgspec.structs.replace(peer, roster_rev=rev)
        self.peers[host] = peer
        return peer

    def _keep(self, entity: PeerEntity) -> bool:
        if entity.status == "gone":
            self._let_go(entity.gid)
        elif entity.gid not in self.others and self.others.count(entity.host) >= MOST_ENTITIES:
            return False
        else:
            self.others[entity.gid] = entity
            self._gone.pop(entity.gid, None)
        return True

    def _let_go(self, gid: Gid) -> None:
        if gid in self.others:
            known = self.others.pop(gid)
            self._keep_name(gid, known.name, known.host)

    def _keep_name(self, gid: Gid, name: str, host: HostId) -> None:
        self._gone.pop(gid, None)
        self._gone[gid] = (name, host)
        if len(self._gone) > MOST_GONE:
            del self._gone[next(iter(self._gone))]
