"""Operator actions that clear a host's fault states, forget peers and reload the fleet file."""

from fleettrio import schema
from fleettrio.config.settings import Config
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.events import FromCoordinator, TrustChanged
from fleettrio.daemon.api.admin.logins import LoginReconciler
from fleettrio.daemon.api.auth.callers import Caller
from fleettrio.daemon.api.server.listener import Connection, Handler
from fleettrio.daemon.api.server.permissions import operator_only
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.distribution import Distributor
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.identity.host import Identity, load_fleet, load_identity, update_fleet
from fleettrio.identity.private_files import FLEET_FILE_LIMIT, read_private
from fleettrio.ids import HostId
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.signing import Verifier

__all__ = ("HostMethods", "TrustReloader")


class HostMethods:
    """Handlers for `doctor --fix` and for forgetting a host."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor

    def methods(self) -> dict[str, Handler]:
        return {
            "accept_clock": operator_only(self.accept_clock, "accept a clock change"),
            "copy_ended": operator_only(self.copy_ended, "clear a clone alert"),
            "leave_safe": operator_only(self.leave_safe, "turn off safe mode"),
            "forget_host": operator_only(self.forget_host, "forget a host"),
        }

    async def accept_clock(self, _params: schema.Empty, _caller: Caller, _connection: Connection) -> schema.Done:
        await self._executor.handle(ev.ClockAccepted())
        return schema.Done("accepted the current clock; delivery has resumed")

    async def copy_ended(self, _params: schema.Empty, _caller: Caller, _connection: Connection) -> schema.Done:
        if not self._executor.gateway.clone_error:
            return schema.Done("no clone of this host was detected: nothing to do")
        await self._executor.request(ask.CloneCleared(NEW_CALL))
        return schema.Done("reconnecting to the broker")

    async def leave_safe(self, _params: schema.Empty, _caller: Caller, _connection: Connection) -> schema.Done:
        if not self._executor.gateway.safe_mode_reason:
            return schema.Done("this host is not in safe mode: nothing to do")
        self._executor.store.crash_guard.leave_safe_mode()
        self._executor.gateway.set_safe_mode("")
        return schema.Done("reconnecting to the broker")

    async def forget_host(self, params: schema.ForgetHost, _caller: Caller, _connection: Connection) -> schema.Done:
        host = HostId(params.host)
        await self._executor.request(ask.ForgetRequested(NEW_CALL, host))
        return schema.Done(f"forgot {host}, its agents and whether it can decrypt; it reappears when it is next seen")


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
