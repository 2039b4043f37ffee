"""Run a fleet of real daemons on this machine."""

import functools
import secrets
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import ClassVar, Self

from fleettrio._util.wallclock import WallClock
from fleettrio.config.broker import QueueType
from fleettrio.identity.host import import_fleet
from fleettrio.identity.keys import make_host_key, make_operator_token, public_key
from fleettrio.identity.owner import add_host, create_fleet
from fleettrio.ids import FleetId, HostId
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.definitions import definitions
from fleettrio.testing.hosts import Host, clean_environment
from fleettrio.testing.settling import wait_reachable
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.fleet import DEFAULT_GRANTS

__all__ = ("Fleet", "FleetHost")


class FleetHost(Host):
    """A host that knows the other hosts of its fleet."""

    def __init__(self, fleet: Fleet, name: str, env: Mapping[str, str]) -> None:
        super().__init__(name, fleet.folder / name, env)
        self.fleet = fleet

    def attach_filter(self, name: str, *program: str) -> None:
        """Attach the agent, and wait until every connected host can reach it."""
        super().attach_filter(name, *program)
        wait_reachable(self, name, self.fleet)


class Fleet:
    """A context manager that configures and starts a fleet, and stops all its processes on exit.

    The fleet has its own virtual host. Without a broker, each host runs standalone. The first host owns the fleet.
    """

    running: ClassVar[list[Fleet]] = []
    """The fleets of this process that have started and are not closed."""
    host_type: ClassVar[type[FleetHost]] = FleetHost

    def __init__(
        self,
        broker: BrokerNode | None,
        *names: str,
        fleet_id: str = "test",
        later: Sequence[str] = (),
        queue_type: QueueType = "classic",
        more: str = "[timers]\nbeat_s = 1\n",
        env: Mapping[str, str] | None = None,
        port: int = 0,
        folder: Path | None = None,
    ) -> None:
        """Create the hosts without starting them.

        `more` is TOML that is appended to each host's configuration, and `env` is added to each host's environment.
        `port` overrides the broker's port. Hosts named in `later` are configured but neither joined nor started.
        If `folder` is given, it holds the hosts' files and is not deleted.
        """
        # Keep the path short: socket paths under it must fit in 100 bytes.
        self.folder = folder or Path(tempfile.mkdtemp(prefix="ft-"))
        self._owns_folder = folder is None
        self.broker = broker
        self.vhost = f"fleet-{secrets.token_hex(4)}"
        self._extra_config, self._fleet_id, self._port = more, fleet_id, port
        # Tests kill daemons freely, so repeated crashes trigger safe mode only if a test enables it.
        base = {**clean_environment(), "TMUX_TMPDIR": str(self.folder), "FLEETTRIO_LIMITS_DEATHS": "0", **(env or {})}
        self.hosts: dict[str, Host] = {name: self.host_type(self, name, base) for name in (*names, *later)}
        self._initial_hosts = [self.hosts[name] for name in names]
        self._queue_type = queue_type
        self.logins: dict[str, tuple[str, str]] = {}
        """The broker user and password of each host."""

    def __getitem__(self, name: str) -> Host:
        return self.hosts[name]

    def __iter__(self) -> Iterator[Host]:
        return iter(self.hosts.values())

    def __enter__(self) -> Self:
        try:
            self._prepare_broker()
            self._join()
            for host in self._initial_hosts:
                host.begin()
            for host in self._initial_hosts:
                host.wait_broker("standalone", "connected")
            self.wait_heard(*self._initial_hosts)
        except BaseException:
            self.close()
            raise
        Fleet.running.append(self)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _prepare_broker(self) -> None:
        if self.broker is None:
            for host in self.hosts.values():
                host.configure(more=self._extra_config)
            return
        self.logins = {name: (f"{self.vhost}-{name}", secrets.token_urlsafe(12)) for name in self.hosts}
        reporter = next(iter(self.hosts))
        self.broker.import_definitions(
            definitions(self.vhost, self.logins, reporter=reporter, admin="guest", queue_type=self._queue_type)
        )
        for host in self.hosts.values():
            self._configure(host)

    def _configure(self, host: Host) -> None:
        uri = self.uri()
        settings = 'queue_type = "quorum"\n' if self._queue_type == "quorum" else ""  # release 0.1.0 rejects the key
        if self.broker and self.broker.prefers_tls and not self._port:
            uri = f"amqps://localhost:{self.broker.tls_port}/{self.vhost}"
            settings += f'ca_file = "{self.broker.ca_file}"\n'
        host.configure(uri, *self.logins[host.name], more=settings + self._extra_config)

    def uri(self, port: int = 0) -> str:
        """Return the broker URI without credentials. Pass `port` to connect through a proxy."""
        assert self.broker is not None
        return f"amqp://127.0.0.1:{port or self._port or self.broker.port}/{self.vhost}"

    def _join(self) -> None:
        """Write the files that `init`, `host add` and `host import` would, without starting a process for each."""
        owner, *others = self._initial_hosts
        now = WallClock(owner.env).wall()
        for host in self._initial_hosts:
            make_operator_token(host.paths)
            key = make_host_key(host.paths, HostId(host.name))
            if host is owner:
                create_fleet(owner.paths, FleetId(self._fleet_id), now)
            else:
                add_host(owner.paths, public_key(key), DEFAULT_GRANTS, now)
        for host in others:
            import_fleet(host.paths, owner.paths.fleet_file.read_bytes(), accept_owner=lambda _: True)

    def add(self, host: Host, *options: str) -> None:
        """Create the host's key and add it to the owner's fleet file. Other hosts trust it only after `carry`."""
        line = next(word for word in host.ok("init").text.split() if word.startswith("ft-host-1:"))
        self._initial_hosts[0].ok("host", "add", line, "--yes", *options)

    def carry(self, *others: Host) -> None:
        """Import the owner's fleet file on the given hosts."""
        file = self.folder / "fleet.cbor"
        file.write_bytes(self._initial_hosts[0].ok("host", "export").out)
        for host in others:
            host.ok("host", "import", str(file), "--yes")

    def wait_heard(self, *hosts: Host) -> None:
        """Wait until all the given hosts see each other as online. Defaults to the initial hosts."""
        if self.broker is None and not self.logins:
            return
        for host in hosts or self._initial_hosts:
            wanted = {other.name for other in hosts or self._initial_hosts} - {host.name}
            wait_until(f"{host.name} sees its peers", functools.partial(_sees_online, host, wanted))

    def close(self) -> None:
        """Kill the daemons and their agents, and delete their files. The virtual host stays on the broker."""
        if self in Fleet.running:
            Fleet.running.remove(self)
        for host in self.hosts.values():
            host.kill()
            host.end_panes()
        if self._owns_folder:
            shutil.rmtree(self.folder, ignore_errors=True)


def _sees_online(host: Host, wanted: set[str]) -> bool:
    return wanted <= {other.host for other in host.status().fleet.hosts if other.status == "up"}
