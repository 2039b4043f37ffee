"""Advertise this region's links, and collect the advertisements of all other regions.

Invariants:
1. A region's advertisement is replaced only by one with a higher `(epoch, seq)`, or removed 90 s after it arrived.
2. A link counts only if both ends advertise it, so a dead relay is avoided long before its advertisement expires. The
   higher of the two costs applies.
3. Each probe lists the versions that its sender holds, and the neighbour sends any newer ones. A lost advertisement
   is therefore repaired within one probe interval.
4. A relay that receives its own advertisement with a higher version continues above it. Its clock has gone back.
5. An advertisement is removed as soon as the fleet file no longer allows its signer to relay.
"""

import msgspec

from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.links import Links
from fleettrio.daemon.regions.routing.packets import SignedPacket, is_expired, relay_trust_error, sign_packet
from fleettrio.daemon.regions.routing.routes import Graph
from fleettrio.wire.relay import MAX_REGIONS, Adjacency, Hop, LinkState, Probe, Version

REFRESH_S, EXPIRY_S = 30.0, 90.0
COST_CHANGE, COST_CHANGE_MS = 0.1, 2
"""A smaller change of cost waits for the next refresh."""


class _Entry(msgspec.Struct, frozen=True):
    state: LinkState
    signed: SignedPacket
    stored_at: float


class LinkStateDatabase:
    """The latest advertisement of each region, and the graph that they describe."""

    def __init__(self, context: Context, links: Links) -> None:
        self._context = context
        self._links = links
        self._entries: dict[str, _Entry] = {}
        self._has_changed = False
        self.epoch: int = context.now.wall
        self.graph = Graph({}, {})
        self.versions: tuple[Version, ...] = ()

    def relay_of(self, region: str) -> str:
        """Return the host that advertises `region`, or an empty string."""
        return entry.signed.envelope.host if (entry := self._entries.get(region)) else ""

    def epoch_of(self, region: str) -> int | None:
        return entry.state.epoch if (entry := self._entries.get(region)) else None

    def digest_of(self, region: str) -> bytes:
        """Return the digest of the fleet file that `region` advertises, if any."""
        return entry.state.fleet if (entry := self._entries.get(region)) else b""

    def on_link_state(self, state: LinkState, signed: SignedPacket, hop: Hop) -> None:
        """Store and flood an advertisement if it is new."""
        context, host, known = self._context, signed.envelope.host, self._entries.get(state.region)
        is_newer = known is None or state.version > known.state.version
        if is_expired(context, signed.envelope):
            if hop.path[0] == state.region:
                text = f"the link state of {state.region} had expired when it arrived"
                context.note_problem("expired-link-state", text, f"compare the clocks of {host} and {context.host}")
        elif known and host != self.relay_of(state.region) and (not is_newer or state.region == context.region):
            text = f"both {host} and {self.relay_of(state.region)} claim to be the relay of {state.region}"
            context.note_problem("duplicate-region", text, "give each region one relay and its own `regions.name`")
        elif known is None and len(self._entries) >= MAX_REGIONS:
            text = f"region {state.region} is ignored, because the limit is {MAX_REGIONS} regions"
            context.note_problem("too-many-regions", text, "merge some regions")
        elif is_newer and state.region == context.region:
            self.epoch = state.epoch + 1
        elif is_newer:
            self._store(state, signed)
            self._links.flood(signed, self.graph, hop.path)

    def on_probe(self, probe: Probe) -> None:
        """Send the advertisements that a neighbour lacks."""
        known = {version.region: (version.epoch, version.seq) for version in probe.known}
        for region, entry in self._entries.items():
            if entry.state.version > known.get(region, (0, 0)):
                self._links.send(probe.region, entry.signed, Hop(path=(self._context.region,)))

    def expire(self) -> None:
        """Remove the advertisements that are too old, or whose signer is no longer trusted."""
        context = self._context
        for region, entry in list(self._entries.items()):
            is_refused = region != context.region and relay_trust_error(context.fleet, entry.signed.envelope.host)
            if is_refused or context.now.mono - entry.stored_at > EXPIRY_S:
                del self._entries[region]
                self._has_changed = True

    def refresh(self, digest: bytes) -> bool:
        """Advertise this region if that is due, and update `graph`. Return whether any advertisement has changed."""
        self._advertise(digest)
        if not self._has_changed:
            return False
        self._has_changed = False
        states = [entry.state for entry in self._entries.values()]
        claims = {state.region: {link.region: link.cost for link in state.neighbours} for state in states}
        links = {
            a: {b: max(cost, claims[b][a]) for b, cost in costs.items() if a in claims.get(b, ())}
            for a, costs in claims.items()
        }
        self.graph = Graph({state.region: state.parent for state in states}, links)
        self.versions = tuple(Version(region=state.region, epoch=state.epoch, seq=state.seq) for state in states)
        return True

    def _advertise(self, digest: bytes) -> None:
        context, settings = self._context, self._context.settings
        costs = {region: cost if settings.cost_aware else 0 for region, cost in self._links.costs().items()}
        own = self._entries.get(context.region)
        if (
            own is not None
            and context.now.mono - own.stored_at < REFRESH_S
            and (own.state.epoch, own.state.parent, own.state.fleet) == (self.epoch, settings.parent, digest)
            and own.signed.envelope.key_gen == context.key_gen
            and {link.region for link in own.state.neighbours} == costs.keys()
            and all(_is_similar(link.cost, costs[link.region]) for link in own.state.neighbours)
        ):
            return
        state = LinkState(
            region=context.region,
            epoch=self.epoch,
            seq=context.next_serial(),
            parent=settings.parent,
            neighbours=tuple(Adjacency(region=region, cost=cost) for region, cost in costs.items()),
            fleet=digest,
        )
        signed = sign_packet(context, state, context.region)
        self._store(state, signed)
        self._links.flood(signed, self.graph)

    def _store(self, state: LinkState, signed: SignedPacket) -> None:
        self._entries[state.region] = _Entry(state, signed, self._context.now.mono)
        self._has_changed = True


def _is_similar(advertised: int, cost: int) -> bool:
    return bool(advertised) == bool(cost) and abs(cost - advertised) < max(COST_CHANGE * advertised, COST_CHANGE_MS)
