"""The directory of hosts and entities (agents, scripts and operators), and address resolution.

The roster holds the local entities and those that other hosts announce in signed presence messages.

Invariants:
1. A peer's entities are current while its heartbeats carry the known `rosterRev`. Any other revision triggers a
   ROSTER_ASK.
2. A host that misses three heartbeats is shown as `unknown`, but nothing is removed. No decision relies on the roster
   during the first two heartbeat intervals of a session (*settling*).
3. An entity entry older than the known roster of its host is ignored. `core.fleet.peers` checks the order of
   heartbeats.
4. A removed entity keeps its name for display, because its messages may be delivered later. The name no longer resolves
   to it, and is not shown while another agent on that host uses the name.
5. What peers announce is informational. No security decision uses it, because a gid itself proves which host it belongs
   to.
6. Bare names, roles and groups never select an agent on a revoked host.
"""

import difflib
from collections.abc import Iterable, Iterator

import msgspec

from fleettrio._util.answers import MIN_BODY_BYTES
from fleettrio._util.versions import is_below_floor
from fleettrio.core.fleet.inactive import InactiveAgents
from fleettrio.core.model.actions import Fail
from fleettrio.core.model.delegates import ROLE
from fleettrio.core.model.envelopes import GatewayIdentity, gateway_of, human_of
from fleettrio.core.model.rows import Entity, Peer, PeerEntity, SentRow
from fleettrio.core.model.topology import inbox_of
from fleettrio.errors import FAILED
from fleettrio.ids import Gid, HostId, WallMs
from fleettrio.wire.bodies import PauseEntry
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.selectors import parse_selector, split_project
from fleettrio.wire.signing import SKEW_FIX, skew_problem

_BODY_LIMIT = "BODY-"


HEARTBEAT_INTERVAL_S = 5.0
OFFLINE_AFTER_MS = int(3 * HEARTBEAT_INTERVAL_S * 1000)

HOST_OUTDATED = "host-outdated"
"""Reason code: another host runs a release that is too old for the request."""
BRIDGED = "bridged"
"""The status shown for a bridged host and its agents, whose real status is not known."""
MAX_ENTITIES = 4_096
"""Limit per remote host, so that a hostile peer cannot exhaust memory."""
MAX_REMOVED_NAMES = 4_096
"""The number of removed agents whose names are kept. Older ones, and all after a restart, are shown by gid."""
MAX_EPOCH_AHEAD_MS = 24 * 60 * 60 * 1000
"""An epoch further than this ahead of the wall clock came from a wrong clock."""


class NameIndex[E: Entity | PeerEntity](dict[Gid, E]):
    """A mapping from gid to entity, indexed by name because there may be thousands of entities.

    Modify it only with `d[gid] = entity`, `d.pop(gid)` and `d.clear()`. `changes` counts these operations.
    """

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
                self._unindex(before)
            self._by_name.setdefault(entity.name, {})[gid] = None
        self.changes += 1
        super().__setitem__(gid, entity)

    def pop(self, gid: Gid) -> E:  # type: ignore[override]
        """Remove and return an entity. Raises `KeyError` if the gid is unknown."""
        self.changes += 1
        entity = super().pop(gid)
        self._unindex(entity)
        return entity

    def clear(self) -> None:
        self.changes += 1
        super().clear()
        self._by_name.clear()

    def _unindex(self, entity: E) -> None:
        gids = self._by_name[entity.name]
        del gids[entity.gid]
        if not gids:
            del self._by_name[entity.name]


class RemoteIndex(NameIndex[PeerEntity]):
    """A `NameIndex` of remote entities that is also indexed by host."""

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
        gids = self._by_host[entity.host]
        del gids[gid]
        if not gids:
            del self._by_host[entity.host]
        return entity

    def clear(self) -> None:
        super().clear()
        self._by_host.clear()


class Target(msgspec.Struct, frozen=True):
    """A resolved recipient: its gid, host, name and delivery mode."""

    gid: Gid
    host: HostId
    name: str
    takes: str


class UnknownRecipient(msgspec.Struct, frozen=True):
    """The error for an address that does not resolve to exactly one entity."""

    message: str
    hint: str
    tool_hint: str = ""
    """Replaces `hint` for MCP clients, which may have no shell to run a command in."""


def _remote_target(remote_entity: PeerEntity) -> Target:
    return Target(remote_entity.gid, remote_entity.host, remote_entity.name, remote_entity.takes)


def announced_limit(body_limit: int) -> str:
    """Return the word by which a host announces its body limit, among the kinds that it supports."""
    return f"{_BODY_LIMIT}{body_limit}"


class Roster:
    """The local entities, the known peers and their entities."""

    def __init__(
        self,
        me: GatewayIdentity,
        entities: Iterable[Entity],
        peers: Iterable[Peer],
        remote_entities: Iterable[PeerEntity],
        rev: int,
        fleet_hosts: Iterable[HostId] = (),
        bridged: frozenset[HostId] = frozenset(),
    ) -> None:
        self._me = me
        self.inactive = InactiveAgents()
        self.bridged = bridged
        """The hosts that send directories instead of presence (`core.fleet.directory`)."""
        self.fleet_hosts = frozenset(fleet_hosts)
        """The hosts listed in the fleet file, whether or not they have been seen."""
        self.removed_hosts = frozenset[HostId]()
        """The hosts that the owner has removed from the fleet. They are never recorded as peers."""
        self.revoked_hosts = frozenset[HostId]()
        """The other hosts that the owner has revoked or removed."""
        self.is_revoked = False
        """Whether the owner has revoked this host."""
        self.trust_rev = 0
        """The revision of the fleet file."""
        self.trust_digest = b""
        self.peer_digests: dict[HostId, bytes] = {}
        """The fleet file digest of each peer that this process has heard."""
        self.peer_pauses: dict[HostId, dict[str, PauseEntry]] = {}
        """The pauses in each peer's latest heartbeat, by target."""
        local = {e.gid: e for e in entities}
        self.entities: NameIndex[Entity] = NameIndex(e for e in local.values() if e.status != "starting")
        self.starting: dict[Gid, Entity] = {gid: e for gid, e in local.items() if e.status == "starting"}
        """Agents that are still starting. Their names are reserved, but they cannot receive messages."""
        self.seen_starting: set[Gid] = set()
        """The starting agents that have reported a state themselves."""
        self.peers: dict[HostId, Peer] = {p.host: p for p in peers}
        self.maybe_seen_until: dict[HostId, WallMs] = {}
        """For each restored peer without a new heartbeat, the latest time at which it may have been seen."""
        self.remote_entities = RemoteIndex(remote_entities)
        self._last_match: tuple[object, tuple[Target, ...]] = (None, ())
        """A batch asks for the same pool several times for each task."""
        self._resolved: dict[str, Target] = {}
        self._resolved_at = (0, 0)
        """The local and remote change counts for which the `_resolved` cache is valid. Most sends reuse an address."""
        self._complete_at: dict[HostId, WallMs] = {}
        """When a host's latest heartbeat arrived, if it showed that all its entities are known."""
        self._gone: dict[Gid, tuple[str, HostId]] = {}
        """The name and host of each removed entity, oldest first."""
        self.rev = rev
        self.on_this_broker: set[HostId] = set()
        """The hosts whose latest heartbeat in this session came without a relay."""
        self._seen_this_session: set[HostId] = set()
        self._heard_unbroken: set[HostId] = set()
        """The hosts that have been heard since this host was last without its broker."""

    def by_name(self, name: str) -> Entity | None:
        """Return the local entity with this name, even if it is still starting."""
        local = (*self.entities.named(name), *(e for e in self.starting.values() if e.name == name))
        return next(iter(local), None)

    def of_session(self, session: str) -> Entity | None:
        """Return the local entity with this harness session id, preferring one that is not away."""
        found = [e for e in self.entities.values() if session and e.session == session]
        return min(found, key=lambda e: e.status == "away", default=None)

    def find(self, gid: Gid) -> Entity | PeerEntity | None:
        """Return a local or remote entity."""
        return self.entities.get(gid) or self.remote_entities.get(gid)

    def repo_and_head(self, gid: Gid) -> tuple[str, str]:
        """Return the last announced repository id and HEAD of an entity's worktree, or empty strings if it has none."""
        entity = self.find(gid)
        return (entity.repo, entity.head) if entity else ("", "")

    # --- peer queries

    def is_fleet_host(self, host: HostId) -> bool:
        return host == self._me.host or host in self.fleet_hosts

    def is_local(self, host: HostId) -> bool:
        return host == self._me.host

    def operator_of(self, host: HostId) -> Gid:
        return human_of(self._me.fleet_id, host)

    def is_cut_off(self, host: HostId) -> bool:
        """Return whether a revocation of either host separates `host` from this one."""
        return host in self.revoked_hosts or (self.is_revoked and host != self._me.host)

    def needs_broker(self, host: HostId) -> bool:
        """Return whether `host` is neither this host nor a bridged one."""
        return host != self._me.host and host not in self.bridged

    def is_offline(self, host: HostId, wall: WallMs) -> bool:
        """Return whether a remote host has shut down, missed three heartbeats, never been seen or is bridged."""
        peer = self.peers.get(host)
        is_online = peer is not None and not peer.has_left and wall - peer.heard_at <= OFFLINE_AFTER_MS
        return host in self.bridged or (host != self._me.host and not is_online)

    def running_version(self, host: HostId, wall: WallMs) -> str:
        """Return a peer's version, or an empty string if it may have been upgraded since its last heartbeat."""
        return "" if host not in self._heard_unbroken or self.is_offline(host, wall) else self.peers[host].version

    def outdated(self, host: HostId, wall: WallMs) -> str:
        """Return error text if `host` is online with a release below the floor, and so gets no new work."""
        version = self.running_version(host, wall)
        return (
            f"{host} runs fleettrio {version}, which is too old to be sent new work" if is_below_floor(version) else ""
        )

    def check_release(self, call: int, host: HostId, wall: WallMs) -> Fail | None:
        """Return the error for a new task, question or spawn if `host` is `outdated`."""
        text = self.outdated(host, wall)
        return Fail(call, FAILED, HOST_OUTDATED, text, f"update fleettrio on {host}") if text else None

    def body_limit_of(self, host: HostId) -> int | None:
        """Return the size of the largest body that another host accepts, if it has announced that."""
        for word in self.peers[host].kinds if host in self.peers else ():
            if word.startswith(_BODY_LIMIT) and (number := word.removeprefix(_BODY_LIMIT)).isdecimal():
                return max(int(number), MIN_BODY_BYTES)
        return None

    def has_conflict(self, peer: Peer) -> bool:
        """Return whether a peer announces this host's revision of the fleet file, but with other contents."""
        return peer.trust_rev == self.trust_rev and self.peer_digests.get(peer.host, b"") not in (
            b"",
            self.trust_digest,
        )

    def is_outdated(self, peer: Peer) -> bool:
        """Return whether a peer may lack something that this host's fleet file has."""
        return peer.trust_rev < self.trust_rev or self.has_conflict(peer)

    def unseen_hosts(self) -> list[HostId]:
        """Return the other trusted hosts from which no heartbeat has been accepted."""
        seen = {peer.host for peer in self.peers.values() if peer.heard_at}
        return sorted(self.fleet_hosts - self.revoked_hosts - seen - {self._me.host})

    def unseen_peers(self) -> list[HostId]:
        """Return the recorded peers from which no heartbeat has been accepted."""
        return [peer.host for peer in self.peers.values() if not peer.heard_at]

    def of_host(self, host: HostId) -> tuple[PeerEntity, ...]:
        """Return the known entities of a remote host."""
        return self.remote_entities.of_host(host)

    # --- groups

    def members(self, to: str) -> list[Target]:
        """Return the known recipients of a broadcast routing key."""
        return [
            Target(entity.gid, host, entity.name, entity.takes)
            for entity, host in self._fleet_entities()
            if entity.status not in ("stopping", "gone")
            and entity.role != ROLE
            and inbox_of(entity.gid, entity.takes, entity.groups).takes(to)
        ]

    def _fleet_entities(self) -> Iterator[tuple[Entity | PeerEntity, HostId]]:
        """Yield the local entities and those of trusted hosts."""
        yield from ((entity, self._me.host) for entity in self.entities.values())
        yield from (
            (remote_entity, remote_entity.host)
            for remote_entity in self.remote_entities.values()
            if remote_entity.host in self.fleet_hosts and remote_entity.host not in self.revoked_hosts
        )

    # --- names

    def knows(self, gid: Gid) -> bool:
        return gid in self.entities or gid in self.remote_entities

    def is_removed(self, gid: Gid) -> bool:
        """Return whether this process has seen the entity being removed."""
        return gid in self._gone

    def is_unlisted(self, gid: Gid, host: HostId, since: WallMs) -> bool:
        """Return whether a heartbeat after `since` has shown that its host has no such entity."""
        is_known = self.knows(gid) or gid == gateway_of(self._me.fleet_id, host)
        return not is_known and self._complete_at.get(host, 0) > since

    def address(self, gid: Gid, host: HostId) -> str:
        """Return `name@host` for display, even for a removed entity. A short gid stands in for an unknown name."""
        if gid == self._me.gid:
            return f"gateway@{self._me.host}"
        if gid in self.entities:
            return f"{self.entities[gid].name}@{self._me.host}"
        if gid in self.starting:
            return f"{self.starting[gid].name}@{self._me.host}"
        if gid in self.remote_entities:
            return f"{self.remote_entities[gid].name}@{host or self.remote_entities[gid].host}"
        if host and gid == gateway_of(self._me.fleet_id, host):
            return host
        name, last_host = self._gone.get(gid, ("", host))
        if name and not self._name_in_use(name, last_host):
            return f"{name}@{host or last_host}"
        return f"{gid[:8]}@{host}" if host else gid[:8]

    def _name_in_use(self, name: str, host: HostId) -> bool:
        is_local = host == self._me.host
        return (
            self.by_name(name) is not None
            if is_local
            else any(e.host == host for e in self.remote_entities.named(name))
        )

    def resolve(self, address: str) -> Target | UnknownRecipient:
        """Resolve an address to exactly one entity.

        The forms are `name`, `name@host`, a gid, a role or group (`wire.selectors`) and, for local agents only,
        `session:<id>`.
        """
        changes = (self.entities.changes, self.remote_entities.changes)
        if changes != self._resolved_at:
            self._resolved, self._resolved_at = {}, changes
        if (known := self._resolved.get(address)) is not None:
            return known
        found = self._matches(address)
        if len(found) == 1:
            return self._resolved.setdefault(address, found[0])
        name, at, host = address.partition("@")
        if at and not host:  # probably an empty shell variable, so do not fall back to a local agent
            return UnknownRecipient(f"{address!r} has no host after the @", f"use {name}@HOST, or just {name}")
        if not found and host in ("", self._me.host) and any(e.name == name for e in self.starting.values()):
            text = f"{name} is still starting and cannot receive messages yet"
            return UnknownRecipient(text, "check its state with `fleettrio list`", "check its state with fleet_list")
        if len(found) > 1:
            choices = ", ".join(sorted(f"{t.name}@{t.host}" for t in found))
            return UnknownRecipient(f"{address!r} matches more than one agent: {choices}", "choose one as NAME@HOST")
        hosts = {host} if host else {remote_entity.host for remote_entity in self.remote_entities.named(name)}
        if revoked := sorted(self.revoked_hosts.intersection(hosts)):
            text = f"cannot reach {address}: the fleet's owner revoked its host, {revoked[0]}"
            return UnknownRecipient(
                text, "`fleettrio list` shows the other agents", "fleet_list shows the other agents"
            )
        for peer in self.peers.values():  # its announcements are refused, so it may have such an agent
            is_candidate = host in ("", peer.host) and peer.host not in self.revoked_hosts
            if is_candidate and (problem := skew_problem(peer.host, peer.offset_ms)):
                if host:
                    return UnknownRecipient(f"cannot resolve {address}: {problem}", SKEW_FIX)
                unknown = self._unknown(address, name, host)
                return msgspec.structs.replace(unknown, message=f"{unknown.message}; {problem}")
        if host in self.unseen_hosts():
            return self._not_seen_yet(address, host)
        return self._unknown(address, name, host)

    def _unknown(self, address: str, name: str, host: str) -> UnknownRecipient:
        suggestions = self._suggest(address, name)
        if host and host not in {self._me.host, *self.fleet_hosts, *self.peers}:
            known_hosts = ", ".join(sorted({self._me.host, *self.fleet_hosts, *self.peers}))
            hint = f"did you mean {' or '.join(suggestions)}?" if suggestions else f"known hosts: {known_hosts}"
            return UnknownRecipient(f"unknown host {host!r}", hint)
        if selector := parse_selector(address):
            return UnknownRecipient(*selector.explain_miss(filter(None, (self.find(t.gid) for t in self._all()))))
        text = f"unknown agent {address!r}" + (f" in the latest directory from {host}" if host in self.bridged else "")
        if suggestions:
            return UnknownRecipient(text, f"did you mean {' or '.join(suggestions)}?")
        shows = "shows the known agents"
        if host in self.peers:
            shows += "; a new one takes a few seconds to appear"
        return UnknownRecipient(text, f"`fleettrio list` {shows}", f"fleet_list {shows}")

    def _not_seen_yet(self, address: str, host: str) -> UnknownRecipient:
        if host in self.bridged:
            text = f"cannot resolve {address}: {host} is bridged, and its directory of agents has not arrived yet"
            return UnknownRecipient(text, self.directory_hint(host))
        text = f"cannot resolve {address}: {host} is in the fleet, but no heartbeat has arrived from it yet"
        return UnknownRecipient(text, f"`fleettrio ping {host}`, or wait a few seconds after `up`")

    def directory_hint(self, host: str) -> str:
        """Say how to obtain the directory of a bridged host."""
        export = f"`fleettrio-bridge export {self._me.host} --out DIR` on {host}"
        return f"run `fleettrio-bridge run` on both hosts, or run {export} and apply the files here"

    def resolve_local(self, address: str) -> Target | UnknownRecipient:
        """Resolve an address where a wrong guess is harmful, so that a bare name matches only a local entity."""
        found = self.resolve(address)
        if isinstance(found, UnknownRecipient) or found.host == self._me.host:
            return found
        if "@" in address or address == found.gid:
            return found
        return UnknownRecipient(f"no agent {address!r} on this host", f"did you mean {found.name}@{found.host}?")

    def scheduled_for(self, row: SentRow) -> Target | None:
        """Return the agent that a scheduled message would go to now. Return None for any other message."""
        target = self.resolve(row.to) if row.is_unassigned and not row.pool else None
        return target if isinstance(target, Target) else None

    def matching(self, address: str) -> tuple[Target, ...]:
        """Return every entity that matches `address`, such as all agents with a role."""
        key = (address, self.entities.changes, self.remote_entities.changes, self.revoked_hosts)
        if key != self._last_match[0]:
            self._last_match = key, tuple(self._matches(address))
        return self._last_match[1]

    def _suggest(self, address: str, name: str) -> list[str]:
        """Suggest up to three existing addresses that resemble `address`."""
        addresses = sorted(f"{t.name}@{t.host}" for t in self._all())
        by_name = {t.name: f"{t.name}@{t.host}" for t in self._all()}
        return difflib.get_close_matches(address, addresses, 3, 0.6) or [
            by_name[n] for n in difflib.get_close_matches(name, by_name, 3, 0.6)
        ]

    def _matches(self, address: str) -> list[Target]:
        gid = Gid(address)
        if local := self.entities.get(gid):
            return [self._local_target(local)]
        if remote := self.remote_entities.get(gid):
            return [_remote_target(remote)]
        name, at, host = address.partition("@")
        if at and not host:
            return []
        if name.startswith("session:"):
            entity = self.of_session(name.removeprefix("session:"))
            return [self._local_target(entity)] if entity is not None and host in ("", self._me.host) else []
        if selector := parse_selector(address):
            return [t for t in self._all() if (agent := self.find(t.gid)) and selector.matches(agent, t.host)]
        if "#" in name:
            plain, project = split_project(address)
            candidates = self._matches(plain) if project and "#" not in plain else []
            return [each for each in candidates if self.repo_and_head(each.gid)[0].startswith(project)]
        if host in ("", self._me.host) and (named := self.entities.named(name)):
            return [self._local_target(entity) for entity in named]
        return [
            _remote_target(remote_entity)
            for remote_entity in self.remote_entities.named(name)
            if host == remote_entity.host or not (host or remote_entity.host in self.revoked_hosts)
        ]

    def _all(self) -> Iterator[Target]:
        yield from map(self._local_target, self.entities.values())
        yield from (_remote_target(e) for e in self.remote_entities.values() if e.host not in self.revoked_hosts)

    def _local_target(self, entity: Entity) -> Target:
        return Target(entity.gid, self._me.host, entity.name, entity.takes)

    def set_fleet(self, fleet: Fleet) -> None:
        """Record the revision and the hosts of the fleet file."""
        self.trust_rev, self.trust_digest, self.fleet_hosts = fleet.rev, fleet.digest, frozenset(fleet.hosts)
        self.revoked_hosts, self.is_revoked = fleet.revoked_hosts() - {self._me.host}, fleet.is_revoked(self._me.host)
        self.removed_hosts = self.revoked_hosts - self.fleet_hosts
        self._resolved = {}

    # --- local entities

    def reset_revision(self, rev: int, wall: WallMs) -> None:
        """Continue revisions from `rev`, clamping values left by a fast clock so that the entities can be announced."""
        self.rev = rev
        for e in list(self.entities.values()):
            if e.rev > self.rev or e.since > wall:
                self.entities[e.gid] = msgspec.structs.replace(e, rev=min(e.rev, self.rev), since=min(e.since, wall))

    def put(self, entity: Entity) -> Entity:
        """Add or update a local entity, and return it with its new roster revision."""
        self.rev += 1
        entity = msgspec.structs.replace(entity, rev=self.rev)
        self.entities[entity.gid] = entity
        return entity

    def put_unannounced(self, entity: Entity) -> Entity:
        """Update fields of a local entity that peers do not see, without a new roster revision."""
        self.entities[entity.gid] = entity
        return entity

    def put_starting(self, entity: Entity) -> None:
        """Reserve the name of an agent that is starting, or update its entry."""
        self.starting[entity.gid] = entity

    def drop_starting(self, gid: Gid) -> Entity | None:
        """Remove and return a starting agent, if there is one."""
        return self.starting.pop(gid, None)

    def mark_seen_starting(self, gid: Gid) -> None:
        """Record that a starting agent has reported its state."""
        self.seen_starting.add(gid)

    def delivery_mode(self, gid: Gid) -> str:
        """Return a local agent's delivery mode, `push` or `pull`. A removed agent counts as `push`."""
        entity = self.entities.get(gid)
        return entity.takes if entity else "push"

    def drop(self, gid: Gid) -> Entity:
        self.rev += 1
        entity = self.entities.pop(gid)
        self._remember_name(gid, entity.name, self._me.host)
        return entity

    # --- peer updates

    def session_opened(self) -> None:
        self._seen_this_session.clear()  # nothing could be sent in response to an earlier heartbeat

    def is_behind_relay(self, host: HostId) -> bool:
        """Return whether the host's latest heartbeat in this session came through a relay."""
        return host in self._seen_this_session and host not in self.on_this_broker

    def session_closed(self) -> None:
        self.on_this_broker.clear()  # the next session's first heartbeats can arrive before it is open
        self._heard_unbroken.clear()

    def apply_heartbeat(self, peer: Peer) -> tuple[Peer, bool, bool] | None:
        """Apply a heartbeat, or return None if it duplicates the previous one.

        Returns the peer to store, whether this is its first heartbeat in this session or since it restarted, and
        whether its roster revision differs from the known one.
        """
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
        self._complete_at[peer.host] = WallMs(0) if rev_differs else peer.heard_at
        is_first = known is None or known.epoch != peer.epoch or peer.host not in self._seen_this_session
        self._seen_this_session.add(peer.host)
        self._heard_unbroken.add(peer.host)
        return merged, is_first, rev_differs

    def put_peer(self, peer: Peer) -> None:
        self.peers[peer.host] = peer

    def note_refusal(self, host: HostId, *, by_us: str | None = None, by_them: str | None = None) -> Peer:
        peer = self.peers.get(host, Peer(host=host))
        peer = msgspec.structs.replace(
            peer,
            we_refuse=peer.we_refuse if by_us is None else by_us,
            refuses_us=peer.refuses_us if by_them is None else by_them,
        )
        self.peers[host] = peer
        return peer

    def note_maybe_seen(self, host: HostId, until: WallMs) -> None:
        self.maybe_seen_until[host] = until

    def note_seen(self, host: HostId) -> None:
        """Record that a heartbeat is certainly new, so that the peer's `heard_at` is exact again."""
        self.maybe_seen_until.pop(host, None)

    def note_digest(self, host: HostId, digest: bytes) -> None:
        self.peer_digests[host] = digest

    def note_pauses(self, host: HostId, pauses: Iterable[PauseEntry]) -> None:
        self.peer_pauses[host] = {pause.target: pause for pause in pauses}

    def note_offset(self, host: HostId, offset_ms: int) -> Peer:
        """Record a host's clock offset, which is known even if its heartbeat was refused for clock skew."""
        peer = msgspec.structs.replace(self.peers.get(host, Peer(host=host)), offset_ms=offset_ms)
        self.peers[host] = peer
        return peer

    def forget(self, host: HostId) -> None:
        """Remove a host and its entities."""
        self.peers.pop(host, None)
        self._complete_at.pop(host, None)
        self.maybe_seen_until.pop(host, None)
        self.peer_digests.pop(host, None)
        self.peer_pauses.pop(host, None)
        self._seen_this_session.discard(host)
        self._heard_unbroken.discard(host)
        for entity in self.of_host(host):
            self.remote_entities.pop(entity.gid)

    def apply_entry(self, entity: PeerEntity) -> tuple[bool, Peer | None]:
        """Apply a peer's entity entry.

        Returns whether the entry was applied and, if it advanced the known roster revision by exactly one, the updated
        peer.
        """
        peer, known = self.peers.get(entity.host), self.remote_entities.get(entity.gid)
        if (peer and entity.rev <= peer.roster_rev) or (known and entity.rev < known.rev):
            return False, None
        if not self._apply_remote(entity):
            return False, None
        if peer and entity.rev == peer.roster_rev + 1:
            peer = msgspec.structs.replace(peer, roster_rev=entity.rev)
            self.peers[peer.host] = peer
            return True, peer
        return True, None

    def apply_roster_part(
        self, host: HostId, rev: int, entities: Iterable[PeerEntity], *, is_first: bool, is_last: bool
    ) -> Peer | None:
        """Apply one part of a host's full roster.

        The first part discards the known entities. The last part sets the revision and returns the updated peer.
        """
        if is_first:
            for known in self.of_host(host):
                self._remove_remote(known.gid)
        for entity in entities:
            self._apply_remote(entity)
        peer = self.peers.get(host)
        if peer is None or not is_last:
            return None
        peer = msgspec.structs.replace(peer, roster_rev=rev)
        self.peers[host] = peer
        return peer

    def _apply_remote(self, entity: PeerEntity) -> bool:
        if entity.status == "gone":
            self._remove_remote(entity.gid)
        elif entity.gid not in self.remote_entities and self.remote_entities.count(entity.host) >= MAX_ENTITIES:
            return False
        else:
            self.remote_entities[entity.gid] = entity
            self._gone.pop(entity.gid, None)
        return True

    def _remove_remote(self, gid: Gid) -> None:
        if gid in self.remote_entities:
            known = self.remote_entities.pop(gid)
            self._remember_name(gid, known.name, known.host)

    def _remember_name(self, gid: Gid, name: str, host: HostId) -> None:
        self._gone.pop(gid, None)
        self._gone[gid] = (name, host)
        if len(self._gone) > MAX_REMOVED_NAMES:
            del self._gone[next(iter(self._gone))]
