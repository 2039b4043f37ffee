"""Keep the fleet files of all regions equal, and hold the traffic between two regions while they differ.

    PROBE shows another digest ─► FLEET_SYNC ─► the queue of every host there ─► LINKSTATE shows the new digest

Invariants:
1. Neighbours exchange files even if they refuse each other's keys. Only the owner's signature counts.
2. A relay installs nothing. It publishes the file to the hosts of its region, including its own.
3. A relay advertises a digest only after its broker has settled that publish. A message that needs the file therefore
   arrives after it, also at a host that is offline.
4. Nothing is sent to a region whose file differs, for at most `HOLD_S`. After that each end applies its own file, so
   that a relay that cannot be updated does not cut off its region.

A relay of release 0.2.0 advertises no digest, and drops FLEET_SYNC even in transit. Its revision is read from its
heartbeats instead, and regions at or behind it get a FLEET_FILE message in a batch. That needs a key which they accept,
so each of this host's recent keys signs a copy.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Collection, Iterable

from fleettrio.core.model.tiers import Lane
from fleettrio.daemon.routing.context import Context
from fleettrio.daemon.routing.home import HomePublisher
from fleettrio.daemon.routing.links import Links
from fleettrio.daemon.routing.linkstate import LinkStateDatabase
from fleettrio.daemon.routing.model import FetchFleetFile
from fleettrio.daemon.routing.packets import sign_packet
from fleettrio.daemon.routing.routes import Path, RouteTable
from fleettrio.errors import ConfigError, MalformedEnvelope
from fleettrio.wire.bodies import GatewayPresence
from fleettrio.wire.fleetfile import read_fleet
from fleettrio.wire.fleetmerge import is_news
from fleettrio.wire.kinds import Kind
from fleettrio.wire.relay import Batch, FleetSync, Hop, InnerMessage, LinkState, Packet, Probe
from fleettrio.wire.signing import Parsed

__all__ = ("HOLD_S", "FleetFileSync")

HOLD_S = 60.0
RECENT_KEYS = 4


class FleetFileSync:
    """Exchanges the fleet file with other relays, and decides which regions must wait for it."""

    def __init__(self, context: Context, links: Links, link_state: LinkStateDatabase, home: HomePublisher) -> None:
        self._context = context
        self._links = links
        self._link_state = link_state
        self._home = home
        self._file = b""
        self._is_settled: dict[bytes, bool] = {}
        """For each file that was published to this region recently, whether the broker has settled it."""
        self._answer_at: dict[str, float] = {}
        self._batch_at: dict[str, float] = {}
        self._revisions: dict[str, int] = {}
        """The revision in the latest heartbeat of each relay that advertises no digest."""
        self._differs_since: dict[str, float] = {}
        self.digest = context.fleet.digest
        """The digest to advertise."""

    def must_wait(self, region: str) -> bool:
        return self._context.now.mono < self._differs_since.get(region, -math.inf) + HOLD_S

    @property
    def overdue(self) -> list[str]:
        """The regions whose file still differs, although their traffic has resumed."""
        return [region for region in self._differs_since if not self.must_wait(region)]

    def on_installed(self, file: bytes) -> None:
        """Pass on the file that this host now uses."""
        if file and file != self._file:
            self._file = file
            self._publish(file)
            self._is_settled = {file: self._is_settled[file]}
            self._batch_at.clear()
            self._answer_at.clear()
            for region, link in self._links.by_region.items():
                if link.is_up:
                    self._send(region)

    def on_probe(self, probe: Probe) -> None:
        """Send the file to a neighbour that has another. The probe may be forged, so the rate is limited."""
        context, now = self._context, self._context.now.mono
        if probe.fleet not in (b"", context.fleet.digest) and now >= self._answer_at.get(probe.region, now):
            self._answer_at[probe.region] = now + context.settings.probe_s / 2
            self._send(probe.region)

    def on_file(self, packet: FleetSync) -> None:
        """Publish a neighbour's file to this region, if the owner signed it and it adds something."""
        context, current = self._context, self._context.fleet
        try:
            fleet = read_fleet(packet.file, pinned_owner=current.owner_key)
        except ConfigError:
            fleet = None
        if fleet is None or fleet.fleet_id != current.fleet_id:
            text = f"the relay of {packet.region} has a fleet file that the owner of {current.fleet_id} did not sign"
            context.note_problem("other-fleet", text, "compare `fleettrio host list` on both relays")
        elif is_news(fleet, current):
            if self._is_settled.get(packet.file):  # this host has missed it
                del self._is_settled[packet.file]
            self._publish(packet.file)

    def on_presence(self, region: str, items: Iterable[Parsed]) -> None:
        """Read the revision of a relay that advertises no digest."""
        if not self._link_state.digest_of(region):
            key = f"roster.{self._link_state.relay_of(region)}._gateway"
            for item in items:
                if item.envelope.to == key:
                    with contextlib.suppress(MalformedEnvelope):
                        self._revisions[region] = GatewayPresence.from_bytes(item.body).trust_rev

    def settle(self) -> None:
        """Update `digest` if this region has the installed file."""
        if self._is_settled.get(self._file, True):
            self.digest = self._context.fleet.digest

    def compare(self, table: RouteTable) -> None:
        """Find the regions whose file differs, and update those that FLEET_SYNC does not reach."""
        context, now = self._context, self._context.now.mono
        differing = [region for region in table.routes if self._differs(region)]
        self._differs_since = {region: self._differs_since.get(region, now) for region in differing}
        for region, since in self._differs_since.items():
            if self._link_state.digest_of(region):
                needs_batch = now > since + context.settings.probe_s
            else:
                needs_batch = self._revisions.get(region, math.inf) < context.fleet.rev
            if needs_batch:
                self._send_batches(self._link_state.relay_of(region), table.path_to(region))
        for region, link in self._links.by_region.items():
            if link.is_legacy and self._links.failure(region)[0] == "unanswered":
                self._send_batches(link.settings.relay, (context.region, region))

    def _differs(self, region: str) -> bool:
        if digest := self._link_state.digest_of(region):
            return digest != self._context.fleet.digest
        return self._revisions.get(region) != self._context.fleet.rev

    def _publish(self, file: bytes) -> None:
        def settle(_: Collection[object]) -> None:
            if file in self._is_settled:
                self._is_settled[file] = True
            self._context.emit(FetchFleetFile())

        if file not in self._is_settled:
            self._is_settled[file] = False
            self._home.publish(Lane.CONTROL, [self._home.prepare_fleet_file(file)], settle)

    def _send(self, region: str) -> None:
        if self._file:
            packet = FleetSync(region=self._context.region, file=self._file)
            self._links.send_along(packet, (self._context.region, region))

    def _send_batches(self, relay: str, path: Path) -> None:
        context, region, now = self._context, path[-1], self._context.now.mono
        entry = context.fleet.hosts.get(context.host)
        if not self._file or entry is None or now < self._batch_at.get(region, now):
            return
        self._batch_at[region] = now + self._links.timeout_s
        for gen in sorted(key.gen for key in entry.keys if key.gen <= context.key_gen)[-RECENT_KEYS:]:
            if not self._links.by_region[path[1]].is_up:
                # A batch is accepted only from a region's known relay. Any real link state replaces this one.
                state = LinkState(region=context.region, epoch=0, seq=0)
                self._links.send(region, sign_packet(context, state, context.region, gen), Hop(path=path[:1]))
            _, header, sig = context.sign(
                Kind.FLEET_FILE, relay, self._file, Packet.lifetime_ms, context.nonce, key_gen=gen
            )
            seq = context.next_serial()
            batch = Batch(
                region=context.region,
                lane=Lane.CONTROL.value,
                stream=f"{context.nonce[:16]}.fleet",
                seq=seq,
                base=seq,
                messages=(InnerMessage(fleet=header, sig=sig, body=self._file),),
            )
            self._links.send_along(batch, path, gen)
