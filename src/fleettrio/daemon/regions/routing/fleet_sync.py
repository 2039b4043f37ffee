"""Keep the fleet files of all regions equal, and hold the traffic between two regions while they differ.

    PROBE shows another digest ─► FLEET_SYNC ─► the queue of every host there ─► LINKSTATE shows the new digest

Invariants:
1. Neighbours exchange files even if they refuse each other's keys. Only the owner's signature counts.
2. A relay installs nothing. It publishes the file to the hosts of its region, including its own.
3. A relay advertises a digest only after its broker has settled that publish. A message that needs the file therefore
   arrives after it, also at a host that is offline.
4. Nothing is sent to a region whose file differs, for at most `HOLD_S`. After that each end applies its own file, so
   that a relay that cannot be updated does not cut off its region.
"""

import math
from collections.abc import Collection

from fleettrio.core.model.tiers import Lane
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.home import HomePublisher
from fleettrio.daemon.regions.routing.links import Links
from fleettrio.daemon.regions.routing.linkstate import LinkStateDatabase
from fleettrio.daemon.regions.routing.model import FetchFleetFile
from fleettrio.daemon.regions.routing.routes import RouteTable
from fleettrio.errors import ConfigError
from fleettrio.wire.fleetfile import read_fleet
from fleettrio.wire.fleetmerge import is_news
from fleettrio.wire.relay import FleetSync, Probe

HOLD_S = 60.0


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
            self._answer_at.clear()
            for region, link in self._links.by_region.items():
                if link.is_up:
                    self._send(region)

    def on_probe(self, probe: Probe) -> None:
        """Send the file to a neighbour that has another. The probe may be forged, so the rate is limited."""
        context, now = self._context, self._context.now.mono
        if probe.fleet != context.fleet.digest and now >= self._answer_at.get(probe.region, now):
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

    def settle(self) -> None:
        """Update `digest` if this region has the installed file."""
        if self._is_settled.get(self._file, True):
            self.digest = self._context.fleet.digest

    def compare(self, table: RouteTable) -> None:
        """Find the regions whose file differs."""
        digest, now = self._context.fleet.digest, self._context.now.mono
        differing = [region for region in table.routes if self._link_state.digest_of(region) != digest]
        self._differs_since = {region: self._differs_since.get(region, now) for region in differing}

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
