"""Bind the addresses of other regions to outbound queues, so that local hosts publish as if there were one broker.

Invariants:
1. A host is in the region from which its latest heartbeat came.
2. An address is bound before any local host can learn of it, so an immediate reply is routable.
3. Bindings are durable and outlast outages. They are removed when the host moves, or a minute after this host's
   gateway has forgotten the entity or its host.
4. Only the region of each host is stored. The entities come from the gateway's roster, so one that leaves it around
   a restart stays bound. Nobody addresses it, and a message to it would fail as unroutable.
5. The entities of a revoked host are stored as well. A gid does not reveal its host, and queued messages for it can
   outlast the roster's entry.
"""

import contextlib
import itertools
import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping

import msgspec

from fleettrio.core.fleet.roster import MAX_ENTITIES
from fleettrio.core.model.actions import RecordSetting
from fleettrio.core.model.envelopes import gateway_of
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import CONTROL, MSG, Binding, broadcast_key
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.model import Declare, Unbind
from fleettrio.daemon.regions.routing.topology import outbound_queue
from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import Gid, HostId
from fleettrio.wire.bodies import EntityPresence, RosterPart, SpawnBody
from fleettrio.wire.gids import derive_gid
from fleettrio.wire.kinds import MESSAGE_KINDS, Kind, longest_lifetime_ms
from fleettrio.wire.signing import Parsed

KEEP_S = 60.0
DECLARE_SLICE = 16
_SETTING = "relay.host."
_REVOKED_SETTING = "relay.revoked."
_LOCAL = "."
"""The stored region of a local host, which stays valid if this region is renamed."""


class _Host(msgspec.Struct):
    region: str
    keep_until: float = 0
    gids: dict[Gid, float] = msgspec.field(default_factory=dict)
    """The host's entities, and the time until which each is kept."""


class RemoteBindings:
    """The region of every known host, and the bindings that follow from it."""

    def __init__(self, context: Context, stored: Mapping[str, str]) -> None:
        """`stored` holds the values of earlier `RecordSetting` actions."""
        self._context = context
        self._hosts: dict[HostId, _Host] = {}
        self._host_of: dict[str, HostId] = {}
        self._undeclared: dict[Gid, None] = {}
        """Entities from the roster. An earlier run has bound them, unless the broker has lost the queue."""
        self.host_counts: Counter[str] = Counter()
        """The number of hosts in each region that has any."""
        self._revoked: dict[str, HostId] = {}
        """The host of each entity whose host is revoked."""
        for key, value in stored.items():
            if key.startswith(_SETTING) and value:
                self._place(HostId(key.removeprefix(_SETTING)), context.region if value == _LOCAL else value)
            elif key.startswith(_REVOKED_SETTING):
                self._revoked.update(dict.fromkeys(value.split(), HostId(key.removeprefix(_REVOKED_SETTING))))
        self._place(context.host, context.region)

    def host_of(self, address: str) -> HostId:
        """Return the host of a known gid, or else the address itself."""
        return self._host_of.get(address, HostId(address))

    def region_of(self, address: str) -> str:
        """Return the region of a host or gid, or an empty string if it is unknown."""
        return known.region if (known := self._hosts.get(self.host_of(address))) else ""

    def is_revoked(self, address: str) -> bool:
        """Return whether a host, or the host of a gid, is revoked."""
        host = self._host_of.get(address) or self._revoked.get(address) or address
        return self._context.fleet.is_revoked(host)

    def remote_hosts(self) -> set[HostId]:
        return {host for host, known in self._hosts.items() if known.region != self._context.region}

    def learn(self, item: Parsed, region: str) -> None:
        """Learn from a verified message that was first published in `region`."""
        envelope, host = item.envelope, item.envelope.host
        is_heartbeat = envelope.kind == Kind.PRESENCE and envelope.to.endswith("._gateway")
        if (is_heartbeat or host not in self._hosts) and host != self._context.host:
            self._place(host, region)
        with contextlib.suppress(MalformedEnvelope):  # the recipient refuses the message
            if envelope.kind in MESSAGE_KINDS:
                self._bind(host, (envelope.sender,))
            elif envelope.kind == Kind.ROSTER:
                self._bind_entities(host, RosterPart.from_bytes(item.body).entities)
            elif envelope.kind == Kind.PRESENCE and not is_heartbeat:
                self._bind_entities(host, (EntityPresence.from_bytes(item.body),))

    def expect_spawn(self, item: Parsed) -> None:
        """Bind the agent that a SPAWN will start. Its first prompt may be sent before its presence arrives."""
        host = HostId(item.envelope.to)
        with contextlib.suppress(MalformedEnvelope):
            gid = derive_gid(self._context.fleet_id, host, SpawnBody.from_bytes(item.body).salt)
            self._bind(host, (gid,), longest_lifetime_ms(Kind.SPAWN) / 1000)

    def reconcile(self, roster: Mapping[HostId, Collection[Gid]]) -> None:
        """Keep everything in the gateway's roster, and unbind what has been absent from it for a minute."""
        now = self._context.now.mono
        for host, known in list(self._hosts.items()):
            if host in roster or host == self._context.host:
                known.keep_until = now + KEEP_S
                self._remember(host, roster.get(host, ()), KEEP_S)
            if self._context.fleet.is_revoked(host) and known.gids.keys() - self._revoked.keys():
                self._revoked.update(dict.fromkeys(known.gids, host))
                gids = (gid for gid, owner in self._revoked.items() if owner == host)
                self._context.emit(RecordSetting(_REVOKED_SETTING + host, " ".join(gids)))
            if known.keep_until < now:
                self._leave(host, self._hosts.pop(host))
                self._context.emit(RecordSetting(_SETTING + host, ""))
            elif gone := [gid for gid, until in known.gids.items() if until < now]:
                known.gids = {gid: until for gid, until in known.gids.items() if until >= now}
                self._unbind(known.region, gone)

    def declare_some(self) -> None:
        """Bind a few entities from the roster. Thousands at once would block the relay until its links time out."""
        for gid in list(itertools.islice(self._undeclared, DECLARE_SLICE)):
            self._bind(self._host_of[gid], (gid,))

    def _place(self, host: HostId, region: str) -> None:
        context, before = self._context, self._hosts.get(host)
        if before is None or before.region != region:
            self._hosts[host] = _Host(region)
            self.host_counts[region] += 1
            if region != context.region:
                if self.host_counts[region] == 1:
                    context.emit(Declare([outbound_queue(region, lane) for lane in Lane], _broadcasts(region)))
                context.emit(Declare((), (_control_binding(region, host),)))
            if before is not None:
                self._bind(host, before.gids)
                self._leave(host, before)
            self._bind(host, (gateway_of(context.fleet_id, host),), math.inf)  # for the chunks of attachments
            context.emit(RecordSetting(_SETTING + host, _LOCAL if region == context.region else region))
        self._hosts[host].keep_until = context.now.mono + KEEP_S

    def _leave(self, host: HostId, known: _Host) -> None:
        region = known.region
        self.host_counts -= Counter([region])
        self._unbind(region, known.gids)
        if region != self._context.region:
            unused = [] if region in self.host_counts else _broadcasts(region)
            self._context.emit(Unbind([_control_binding(region, host), *unused]))

    def _unbind(self, region: str, gids: Collection[Gid]) -> None:
        for gid in gids:
            self._undeclared.pop(gid, None)
            known = self._hosts.get(self._host_of[gid])
            if known is None or gid not in known.gids:
                del self._host_of[gid]
        if region != self._context.region:
            self._context.emit(Unbind(_message_bindings(region, gids)))

    def _bind_entities(self, host: HostId, entities: Iterable[EntityPresence]) -> None:
        fleet_id = self._context.fleet_id
        self._bind(host, [one.gid for one in entities if one.status != "gone" and one.lives_on(fleet_id, host)])

    def _bind(self, host: HostId, gids: Collection[Gid], keep_s: float = KEEP_S) -> None:
        self._remember(host, gids, keep_s)
        for gid in gids:
            if gid in self._undeclared:
                del self._undeclared[gid]
                region = self.region_of(gid)
                if region != self._context.region:
                    self._context.emit(Declare((), _message_bindings(region, (gid,))))

    def _remember(self, host: HostId, gids: Iterable[Gid], keep_s: float) -> None:
        known = self._hosts.get(host)
        if known is None:
            return
        for gid in gids:
            if gid not in known.gids:
                if len(known.gids) >= 2 * MAX_ENTITIES:
                    continue
                self._host_of[gid], self._undeclared[gid] = host, None
            known.gids[gid] = max(known.gids.get(gid, 0), self._context.now.mono + keep_s)


def _control_binding(region: str, host: HostId) -> Binding:
    return Binding(outbound_queue(region, Lane.CONTROL).name, CONTROL, host)


def _message_bindings(region: str, keys: Iterable[str]) -> list[Binding]:
    queue = outbound_queue(region, Lane.DATA).name
    return [Binding(queue, MSG, key) for key in keys]


def _broadcasts(region: str) -> list[Binding]:
    """Broadcasts share the queue of direct messages, so that one sender's messages keep their order."""
    return _message_bindings(region, (broadcast_key("#"),))
