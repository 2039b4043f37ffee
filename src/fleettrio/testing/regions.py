"""Run a fleet of real daemons over several regions, each with its own virtual host and relay."""

import contextlib
import dataclasses
import secrets
from collections.abc import Mapping, Sequence
from typing import Any

import tomlkit

from fleettrio._util.wallclock import WallClock
from fleettrio.daemon.regions.routing.topology import LINK_PERMISSIONS, relay_permissions_of
from fleettrio.identity.host import import_fleet
from fleettrio.identity.keys import make_host_key, public_key
from fleettrio.identity.owner import add_host
from fleettrio.identity.private_files import write_private
from fleettrio.ids import HostId
from fleettrio.schema.regions import Regions, ShowRegions
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.definitions import definitions
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.proxy import Proxy
from fleettrio.wire.fleet import DEFAULT_GRANTS

__all__ = ("Region", "RegionFleet")


@dataclasses.dataclass(frozen=True, slots=True)
class Region:
    """A region to create. It has a relay named `<name>-relay` in addition to `hosts`."""

    name: str
    hosts: Sequence[str] = ()
    parent: str = ""
    broker: BrokerNode | None = None
    """The region's own node. By default, it has a virtual host on the fleet's node."""

    @property
    def relay(self) -> str:
        return f"{self.name}-relay"


class RegionFleet(Fleet):
    """A `Fleet` whose regions are joined by relays. The first region's relay owns the fleet."""

    def __init__(
        self,
        broker: BrokerNode,
        *regions: Region,
        links: Sequence[tuple[str, str]] = (),
        settings: Mapping[str, object] | None = None,
        proxied: bool = True,
        **options: Any,
    ) -> None:
        """Create the hosts without starting them.

        Each region connects to its parent, and the first region of each pair in `links` connects to the second.
        `settings` are keys for every `[regions]` section. `options` are passed to `Fleet`.
        """
        super().__init__(broker, *(name for region in regions for name in (region.relay, *region.hosts)), **options)
        self._regions = {region.name: region for region in regions}
        self._links = [*((region.name, region.parent) for region in regions if region.parent), *links]
        self._proxied = proxied
        self._proxies: dict[frozenset[str], Proxy] = {}
        self._stack = contextlib.ExitStack()
        self.brokers = {region.name: region.broker or broker for region in regions}
        self.vhosts = {region.name: f"{self.vhost}-{region.name}" for region in regions}
        self.sections: dict[str, dict[str, Any]] = {
            region.name: {"name": region.name, "parent": region.parent, "probe_s": 0.5, **(settings or {}), "link": []}
            for region in regions
        }
        """The `[regions]` section of each relay. `configure` writes it."""

    def relay(self, region: str) -> Host:
        return self[self._regions[region].relay]

    def status(self, region: str) -> Regions:
        """Return the links, routes and backlogs of a region's relay."""
        with self.relay(region).client() as client:
            status: Regions = client.call("regions", ShowRegions())
        return status

    def proxy(self, one: str, other: str) -> Proxy:
        """Return the proxy that carries both directions of the link between two regions."""
        return self._proxies[frozenset((one, other))]

    def link(self, region: str, neighbour: str) -> dict[str, Any]:
        """Return the `[[regions.link]]` table of `region` for `neighbour`, which the caller may change."""
        tables: list[dict[str, Any]] = self.sections[region]["link"]
        return next(table for table in tables if table["region"] == neighbour)

    def add_link(self, dialler: str, neighbour: str) -> None:
        """Create a link's login and proxy, and add the link to the sections of both relays."""
        broker, allowed = self.brokers[neighbour], LINK_PERMISSIONS
        user, password = f"{self.vhosts[neighbour]}-link-{dialler}", secrets.token_urlsafe(12)
        broker.add_user(user, password, self.vhosts[neighbour], allowed.configure, allowed.write, allowed.read)
        file = self.relay(dialler).paths.config_dir / f"{neighbour}.password"
        write_private(file, password.encode(), replace=True)
        port = broker.port
        if self._proxied:
            proxy = self._proxies[frozenset((dialler, neighbour))] = self._stack.enter_context(Proxy(port))
            port = proxy.port
        for near, far in ((dialler, neighbour), (neighbour, dialler)):
            self.sections[near]["link"].append({"region": far, "relay": self.relay(far).name})
        self.link(dialler, neighbour).update(uris=[self._uri(neighbour, port)], user=user, password_file=file.name)

    def configure(self, region: str, **changes: object) -> None:
        """Update a relay's section and write its configuration file. A running relay needs a reload or a restart."""
        self.sections[region].update(changes)
        self._configure_host(region, self.relay(region).name, tomlkit.dumps({"regions": self.sections[region]}))

    def close(self) -> None:
        with self._stack:
            super().close()

    def _uri(self, region: str, port: int = 0) -> str:
        return f"amqp://127.0.0.1:{port or self.brokers[region].port}/{self.vhosts[region]}"

    def _configure_host(self, region: str, name: str, more: str = "") -> None:
        self[name].configure(self._uri(region), *self.logins[name], more=f"{self._extra_config}\n{more}")

    def _prepare_broker(self) -> None:
        for region in self._regions.values():
            vhost, broker = self.vhosts[region.name], self.brokers[region.name]
            logins = {name: (f"{vhost}-{name}", secrets.token_urlsafe(12)) for name in (region.relay, *region.hosts)}
            self.logins |= logins
            defined = definitions(vhost, logins, admin="guest", queue_type=self._queue_type)
            allowed = relay_permissions_of(region.relay)
            defined["permissions"][0].update(configure=allowed.configure, write=allowed.write, read=allowed.read)
            defined["topic_permissions"][0].update(write=allowed.topic_write, read=allowed.topic_read)
            broker.import_definitions(defined)
            for name in logins:
                self._configure_host(region.name, name)
        for dialler, neighbour in self._links:
            self.add_link(dialler, neighbour)
        for name in self._regions:
            self.configure(name)

    def _join(self) -> None:
        super()._join()
        owner, *relays = map(self.relay, self._regions)
        for relay in relays:
            key = public_key(make_host_key(relay.paths, HostId(relay.name)))
            add_host(owner.paths, key, DEFAULT_GRANTS | {"report"}, WallClock(owner.env).wall())
        for host in self._initial_hosts[1:]:
            import_fleet(host.paths, owner.paths.fleet_file.read_bytes(), accept_owner=lambda _: True)
