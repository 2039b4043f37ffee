"""Reload the fleet files into a running daemon."""

from fleettrio.config.settings import Config
from fleettrio.core.model.events import FromCoordinator, TrustChanged
from fleettrio.daemon.fleet.distribution import Distributor
from fleettrio.daemon.fleet.logins import LoginReconciler
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.identity.host import Identity, load_fleet, load_identity, update_fleet
from fleettrio.identity.private_files import FLEET_FILE_LIMIT, read_private
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.signing import Verifier


class TrustReloader:
    """Reloads the fleet files into a running daemon. Changes apply from the next delivery."""

    def __init__(self, config: Config, identity: Identity, verifier: Verifier, executor: Executor) -> None:
        self.problem = identity.problem
        """The reason other hosts will refuse this one; empty if the local fleet file trusts its key."""
        self._config = config
        self._applied = read_private(config.paths.fleet_file, FLEET_FILE_LIMIT)
        self.verifier = verifier
        self._executor = executor
        coordinator = executor.gateway.settings.coordinator
        self.coordinator = Verifier(coordinator.fleet, verifier.opener) if coordinator else None
        """Verifies messages from the coordinator's broker."""
        self.logins = LoginReconciler(config, executor)
        self.distributor = Distributor(
            config.paths, executor, self._apply, config.timers.beat_s, self.logins.before_publish
        )

    async def reload(self) -> Fleet:
        """Reload the fleet files, and publish a new revision to the other hosts.

        If a file is invalid, raise `ConfigError` and change nothing. Once the files have been read, the new trust
        applies even if the call is cancelled.
        """
        fleet = await self._apply()
        await self.distributor.publish()
        return fleet

    async def _apply(self) -> Fleet:
        paths = self._config.paths
        if self._applied and (on_disk := load_fleet(paths)) and on_disk.owner_key == self._executor.fleet.owner_key:
            update_fleet(paths, self._applied)  # an older copy may have been put in its place
        identity = load_identity(paths, self._config)
        self._applied = read_private(paths.fleet_file, FLEET_FILE_LIMIT)
        leads = load_fleet(self._config.paths.of_coordinator) if self.coordinator else None
        self.problem = identity.problem
        self.verifier.set_fleet(identity.fleet)
        if self.coordinator and leads:
            self.coordinator.set_fleet(leads)
            await self._executor.handle(FromCoordinator(TrustChanged(leads)))
        await self._executor.handle(TrustChanged(identity.fleet))
        self.logins.request()
        return identity.fleet
