"""Report which hosts have the current fleet file, and which need a manual import."""

from collections.abc import Collection

from fleettrio.cli.common.connect import reload_daemon, try_connect
from fleettrio.cli.common.output import NEXT_INDENT, echo
from fleettrio.client.connection import CallFailed, ConnectionLost
from fleettrio.config.settings import Config
from fleettrio.identity.keys import read_host_key
from fleettrio.schema import Empty, HostView, Status
from fleettrio.wire.fleet import Fleet


class Updates:
    """What the configuration and the running daemon, if any, know about other hosts and their fleet files."""

    def __init__(self, config: Config, fleet: Fleet) -> None:
        self._config = config
        self._fleet = fleet
        key = read_host_key(config.paths)
        self._own = key.host if key else ""
        self.status = _daemon_status()
        self._views: dict[str, HostView] = {view.host: view for view in self.status.fleet.hosts} if self.status else {}

    def revision(self, host: str) -> int | None:
        """Return the revision that another host last announced."""
        return self._views[host].fleet_rev if host in self._views else None

    def encryption(self, host: str) -> str:
        """Return a host's `HostView.encryption`, or an empty string if no daemon reports one."""
        return self._views[host].encryption if host in self._views else ""

    def has_conflict(self, host: str) -> bool:
        """Return whether a host's fleet file conflicts with this host's, or this host holds conflicting revisions."""
        if host == self._own:
            return bool(self._fleet.conflicts)
        return host in self._views and self._views[host].fleet_conflict

    def method(self, host: str) -> str:
        """Return how another host gets a new revision: `automatic`, `manual` or `unknown`."""
        if self._config.is_standalone or host in self._config.bridge.hosts:
            return "manual"
        return self._views[host].fleet_updates if host in self._views else "unknown"

    def needs_import(self, host: str) -> bool:
        """Return whether a trusted host that does not update itself is not known to have the current revision."""
        is_current = host == self._own or (self.revision(host) or 0) >= self._fleet.rev
        return self._fleet.trusts(host) and self.method(host) == "manual" and not is_current

    def print_advice(self, first_import: Collection[str] = ()) -> None:
        """Name the hosts that need an import. Those in `first_import` have no fleet file yet."""
        others = [host for host in sorted(self._fleet.hosts) if host != self._own and self._fleet.trusts(host)]
        manual = [host for host in others if self.needs_import(host) or host in first_import]
        unknown = [host for host in others if self.method(host) == "unknown" and host not in manual]
        if manual:
            echo(
                "next: `fleettrio host export > fleet.cbor` here, then `fleettrio host import fleet.cbor` on "
                + ", ".join(manual),
                indent=NEXT_INDENT,
            )
        if unknown and self.status:
            echo(f"note: not seen yet, and may need `fleettrio host import`: {', '.join(unknown)}", indent=NEXT_INDENT)


def distribute(config: Config, fleet: Fleet, first_import: Collection[str] = ()) -> None:
    """Have the daemon apply and publish a revision that was just signed, and print what is left to do."""
    reload_daemon()
    updates = Updates(config, fleet)
    if not config.is_standalone and updates.status is None:
        echo("next: `fleettrio up`; other hosts get this revision only once the daemon runs", indent=NEXT_INDENT)
    elif updates.status and updates.status.broker not in ("connected", "standalone"):
        echo("note: other hosts get this revision only once the daemon is connected to the broker", indent=NEXT_INDENT)
    updates.print_advice(first_import)


def _daemon_status() -> Status | None:
    try:
        client = try_connect()
        if client is None:
            return None
        with client:
            status: Status = client.call("status", Empty())
    except CallFailed, ConnectionLost:
        return None
    return status
