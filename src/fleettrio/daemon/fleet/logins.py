"""Reconcile the managed broker's logins from the owner's daemon, and report what is left.

A login can push a fleet file out of an offline host's queue. So the last publication of a revocation must follow the
deletion of the login. If reconciliation fails, the file is published anyway, and once more when it has succeeded.
"""

import contextlib
import functools
from collections.abc import Callable

import trio

from fleettrio._util.observe import get_logger
from fleettrio.config.settings import Config
from fleettrio.core.inbound.trust import revoked_hosts
from fleettrio.core.model.topology import fleet_file_key
from fleettrio.daemon.fleet.distribution import send_fleet_file
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.deploy.broker.admin import find_broker
from fleettrio.deploy.broker.logins import Mismatches, reconcile
from fleettrio.deploy.broker.settings import files_of
from fleettrio.errors import BrokerUnavailable, FleetTrioError
from fleettrio.schema import Check

_LIMIT_S = 10.0
"""The longest delay of a publication."""
_CONFIRM_LIMIT_S = 2.0
_RETRY_S = 2.0
_INTERVAL_S = 60.0
_NAME = "broker logins"

log = get_logger("logins")


class LoginReconciler:
    """Runs `deploy.broker.logins.reconcile` for the daemon. It does nothing on a host without a managed broker."""

    def __init__(self, config: Config, executor: Executor) -> None:
        self._config = config
        self._executor = executor
        self._is_managed = files_of(config.paths).settings_file.exists()
        self._announced = executor.fleet
        self._mismatches = Mismatches()
        self._error = ""
        self._must_republish = False
        self._requested = trio.Event()
        self._lock = trio.Lock()
        self._threads = trio.CapacityLimiter(1)  # a broker that hangs must not collect abandoned threads

    def request(self) -> None:
        """Have `run` reconcile now."""
        self._requested.set()

    async def run(self) -> None:
        """Reconcile at the start, on request, after a failure and periodically."""
        while self._is_managed:
            self._requested = trio.Event()
            is_done = await self._attempt()
            if is_done and self._must_republish:
                self._must_republish = False
                if not await self._publish():
                    self._must_republish = True
            with trio.move_on_after(_INTERVAL_S if is_done and not self._must_republish else _RETRY_S):
                await self._requested.wait()

    async def before_publish(self) -> None:
        """Reconcile ahead of a publication of the fleet file. This takes a bounded time and does not fail."""
        if self._is_managed and not await self._attempt():
            self._must_republish = True
            self.request()

    def problems(self) -> list[Check]:
        """Return the failing checks, as of the latest attempt."""
        checks = []
        if self._error:
            detail = f"a revoked host may still have a login: {self._error}"
            checks.append(Check(_NAME, False, detail, "fleettrio restart --with-broker", "logins-not-reconciled"))
        for user in self._mismatches.unlisted:
            detail = f"{user} has a login on the managed broker, but is not in this host's fleet file"
            fix = (
                f"if this host was restored from a backup, start the daemon on {user} or import a newer fleet file; "
                f"otherwise: fleettrio host remove {user} --login-only"
            )
            checks.append(Check(f"login {user}", False, detail, fix, "login-unlisted"))
        for host in self._mismatches.missing:
            if host not in self._config.bridge.hosts:
                detail = f"{host} is in the fleet, but has no login on the managed broker"
                checks.append(Check(f"login {host}", False, detail, f"fleettrio invite {host}", "login-missing"))
        return checks

    async def _attempt(self) -> bool:
        """Reconcile once, and return whether that succeeded."""
        try:
            with trio.fail_after(_LIMIT_S):
                async with self._lock:
                    await self._reconcile()
        except BrokerUnavailable:  # other checks report that, and the broker reconciles when it starts
            return False
        except (FleetTrioError, OSError, trio.TooSlowError) as error:
            problem = str(error) or f"the managed broker did not respond within {_LIMIT_S:.0f} s"
            if problem != self._error:
                log.error("logins not reconciled", problem=problem)
            self._error = problem
            return False
        self._error = ""
        return True

    async def _reconcile(self) -> None:
        paths = self._config.paths
        if (broker := find_broker(paths)) is None:
            return
        before, self._announced = self._announced, self._executor.fleet
        # An early copy tells a revoked host why it is disconnected. It goes to all hosts, so it is no advance warning.
        if (revoked := revoked_hosts(before, self._announced)) and await self._publish():
            self._must_republish = True
            self.request()
            with contextlib.suppress(FleetTrioError):
                await self._in_thread(functools.partial(broker.wait_for_fetch, *revoked))
        now = self._executor.clock.now().wall
        self._mismatches = await self._in_thread(lambda: reconcile(paths, broker, now))

    async def _in_thread[T](self, function: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(function, abandon_on_cancel=True, limiter=self._threads)

    async def _publish(self) -> bool:
        """Publish the fleet file to all hosts, and return whether the broker confirmed it."""
        try:
            data = self._config.paths.fleet_file.read_bytes()
        except OSError:
            return False
        return await send_fleet_file(self._executor, fleet_file_key(), data, _CONFIRM_LIMIT_S) == "confirmed"
