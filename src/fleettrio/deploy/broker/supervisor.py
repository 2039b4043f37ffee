"""Run the managed node in the foreground.

The supervisor renews the server certificate, and restarts the node when its settings change. It reconciles the logins
at each start and when an invitation expires, because the daemon may be stopped. It does not restart a node that has
died: it exits with an error, and leaves that to the service manager.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import os
import ssl
import subprocess
import sys
import time
from collections.abc import Callable

import msgspec

from fleettrio._util.files import locked
from fleettrio._util.logfile import log_tail
from fleettrio.config.paths import Paths
from fleettrio.deploy.broker.admin import ManagedBroker
from fleettrio.deploy.broker.certificates import ensure_certificates
from fleettrio.deploy.broker.configuration import check_port, configure, has_database, mark_imported
from fleettrio.deploy.broker.database import describe_node
from fleettrio.deploy.broker.installation import BrokerNodeError
from fleettrio.deploy.broker.logins import ended_logins, reconcile
from fleettrio.deploy.broker.node import answers_amqp
from fleettrio.deploy.broker.ports import held_port
from fleettrio.deploy.broker.running import Record, hold_lock, stop_node, write_record
from fleettrio.deploy.broker.settings import Settings, files_of
from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.identity.invitations import list_invitations
from fleettrio.ids import WallMs

__all__ = ("Supervisor",)

_START_LIMIT_S = 300.0
_START_POLL_S = 0.05
_POLL_S = 0.5
_RETRY_S = 10.0
_SAVE_INTERVAL_S = 30.0
_RENEWAL_INTERVAL = dt.timedelta(hours=1)


def _utc_now() -> dt.datetime:
    return dt.datetime.now(dt.UTC)


class Supervisor:
    """The owner of the node's processes. `log` receives a line for each event."""

    def __init__(self, paths: Paths, log: Callable[[str], None], now: Callable[[], dt.datetime] = _utc_now) -> None:
        self._paths = paths
        self._files = files_of(paths)
        self._log = log
        self._now = now
        self._is_stopping = False
        self._children: dict[str, subprocess.Popen[bytes]] = {}
        self._expired: set[str] | None = None
        """The expired invitations at the latest reconciliation, or None if that failed."""
        self._retry_at = 0.0

    def stop(self) -> None:
        """Make `run` stop the node and return. Safe to call from a signal handler or another thread."""
        self._is_stopping = True

    def run(self) -> None:
        """Run the node until `stop` is called. Raise `FleetTrioError` if it cannot start, or dies."""
        self._settings()
        with hold_lock(self._files):
            if stop_node(self._files):
                self._log("stopped the processes that an earlier run left behind")
            while not self._is_stopping:
                settings = self._settings()
                try:
                    self._start(settings)
                    self._watch(settings)
                finally:
                    self._stop_children()
                self._log("stopped")

    def _settings(self) -> Settings:
        settings = self._files.read_settings()
        if settings is None:
            raise ConfigError(["this host has no managed broker"], hint="fleettrio up --with-broker")
        return settings

    def _start(self, settings: Settings) -> None:
        files = self._files
        check_port(settings)
        self._renew()
        with held_port() as dist, held_port() as epmd:
            node = describe_node(files, settings, dist.getsockname()[1], epmd.getsockname()[1])
            if sys.platform != "linux":  # Other systems do not let the node bind a reserved port.
                dist.close()
                epmd.close()
            ended: set[str] = set()
            with contextlib.suppress(ConfigError, OSError):  # `_reconcile` logs it
                ended = ended_logins(self._paths, self._wall())
            is_new = not has_database(files)
            login = configure(files, settings, node, ended)
            (files.folder / "console.log").unlink(missing_ok=True)
            record = Record(os.getpid(), settings, node)
            for name, start in (("epmd", node.start_epmd), ("RabbitMQ", node.start_server)):
                self._children[name] = start()
                record = msgspec.structs.replace(record, processes=(*record.processes, self._children[name].pid))
                write_record(files, record)
            if not self._wait_ready(settings.port):
                return
        mark_imported(files, login)
        self._expired, self._retry_at = None, 0.0
        broker = ManagedBroker(files, settings, node)
        if is_new:
            self._attempt(broker.restore_policies)
        self._reconcile(broker)
        self._attempt(broker.save_logins)
        write_record(files, msgspec.structs.replace(record, is_ready=True))
        self._log(f"listening on port {settings.port} of {'every interface' if settings.is_exposed else 'loopback'}")

    def _wait_ready(self, port: int) -> bool:
        """Wait until the node accepts connections. Return False if `stop` is called first."""
        tls = ssl.create_default_context(cafile=self._files.ca_file)
        deadline = time.monotonic() + _START_LIMIT_S
        while self._should_run():
            if answers_amqp(port, tls):
                return True
            if time.monotonic() > deadline:
                raise self._failure(f"RabbitMQ did not start within {_START_LIMIT_S:.0f} s")
            time.sleep(_START_POLL_S)
        return False

    def _watch(self, settings: Settings) -> None:
        """Return when `stop` is called or the settings change."""
        broker, checked, saved = ManagedBroker(self._files, settings), self._now(), time.monotonic()
        while self._should_run() and self._settings() == settings:
            if abs(self._now() - checked) > _RENEWAL_INTERVAL:  # wall time, which also passes during a suspend
                checked = self._now()
                try:
                    if self._renew():
                        broker.reload_certificate()
                except FleetTrioError as error:
                    self._log(f"cannot renew the server certificate: {error}")
            self._reconcile(broker)
            if time.monotonic() - saved > _SAVE_INTERVAL_S:
                self._attempt(broker.save_logins)
                saved = time.monotonic()
            time.sleep(_POLL_S)
        self._attempt(broker.save_logins)

    def _attempt(self, step: Callable[[], object]) -> None:
        """Run a step whose failure must not stop the node."""
        try:
            step()
        except (FleetTrioError, OSError) as error:
            self._log(str(error))

    def _reconcile(self, broker: ManagedBroker) -> None:
        """Reconcile the logins, unless that has succeeded since the latest invitation expired."""
        if time.monotonic() < self._retry_at:
            return
        now = self._wall()
        try:
            expired = {each.id for each in list_invitations(self._paths) if now > each.expires_at}
            if expired != self._expired:
                reconcile(self._paths, broker, now)
            self._expired = expired
        except (FleetTrioError, OSError) as error:
            self._expired, self._retry_at = None, time.monotonic() + _RETRY_S
            self._log(f"cannot reconcile the logins: {error}")

    def _wall(self) -> WallMs:
        return WallMs(int(self._now().timestamp() * 1000))

    def _renew(self) -> bool:
        with locked(self._files.folder):
            is_new = ensure_certificates(self._files, self._settings().certificate_names, self._now())
        if is_new:
            self._log("issued a new server certificate")
        return is_new

    def _should_run(self) -> bool:
        """Return False once `stop` has been called. Until then, raise `BrokerNodeError` if a child has exited."""
        for name, child in self._children.items():
            if child.poll() is not None and not self._is_stopping:
                code = child.returncode
                how = f"exited with code {code}" if code >= 0 else f"was killed by signal {-code}"
                raise self._failure(f"{name} {how}")
        return not self._is_stopping

    def _failure(self, problem: str) -> BrokerNodeError:
        if output := log_tail(self._files.folder / "console.log"):
            self._log(f"RabbitMQ's last output:\n{output}")
        return BrokerNodeError(f"the managed broker failed: {problem}", hint=f"see {self._files.folder / 'broker.log'}")

    def _stop_children(self) -> None:
        try:
            stop_node(self._files)
        finally:
            while self._children:
                _, child = self._children.popitem()
                child.kill()  # in case it could not be recorded
                child.wait()
