"""Run the managed node in the foreground.

The supervisor renews the server certificate, and restarts the node when its settings change. It reconciles the logins
at each start and when an invitation expires, because the daemon may be stopped. When the node dies, it either exits
with an error and leaves the restart to a service manager, or restarts the node itself with backoff.
"""

import contextlib
import datetime as dt
import math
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
from fleettrio.deploy.broker.configuration import check_port, configure
from fleettrio.deploy.broker.data_folder import DataRefused, check_version, has_database, mark_started, note_refusal
from fleettrio.deploy.broker.database import describe_node
from fleettrio.deploy.broker.installation import BrokerNodeError, installed_version
from fleettrio.deploy.broker.logins import ended_logins, reconcile
from fleettrio.deploy.broker.node import answers_amqp
from fleettrio.deploy.broker.open_files import raise_limit
from fleettrio.deploy.broker.ports import held_port
from fleettrio.deploy.broker.running import Record, hold_lock, stop_node, write_record
from fleettrio.deploy.broker.settings import Settings, files_of
from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.identity.invitations import list_invitations
from fleettrio.ids import WallMs

_START_LIMIT_S = 300.0
_START_POLL_S = 0.05
_POLL_S = 0.5
_RETRY_S = 10.0
_SAVE_INTERVAL_S = 30.0
_FIRST_RESTART_S, _MAX_RESTART_S = 1.0, 30.0
_STEADY_S = 60.0
"""A node that has run for this long resets the backoff."""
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

    def run(self, *, restarts: bool = False) -> None:
        """Run the node until `stop` is called. Raise `FleetTrioError` if it cannot start, or dies.

        With `restarts`, a node that has once started with the current settings is started again after any failure.
        """
        self._files.require_settings()
        with hold_lock(self._files):
            if stop_node(self._files):
                self._log("stopped the processes that an earlier run left behind")
            proven, delay_s = None, _FIRST_RESTART_S
            while not self._is_stopping:
                settings, ready_at = self._files.require_settings(), math.inf
                try:
                    try:
                        self._start(settings)
                        proven, ready_at = settings, time.monotonic()
                        self._watch(settings)
                    finally:
                        self._stop_children()
                    self._log("stopped")
                except (FleetTrioError, OSError) as error:
                    if not restarts or settings != proven or isinstance(error, DataRefused):
                        raise
                    if time.monotonic() - ready_at > _STEADY_S:
                        delay_s = _FIRST_RESTART_S
                    self._log(f"{error}; restarting in {delay_s:.0f} s")
                    self._pause(delay_s, settings)
                    delay_s = min(2 * delay_s, _MAX_RESTART_S)

    def _pause(self, delay_s: float, settings: Settings) -> None:
        deadline = time.monotonic() + delay_s
        while not self._is_stopping and self._files.require_settings() == settings and time.monotonic() < deadline:
            time.sleep(_POLL_S)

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
            is_new, version = not has_database(files), installed_version(node.server_folder)
            check_version(files, version)
            login = configure(files, settings, node, ended, self._wall())
            (files.folder / "console.log").unlink(missing_ok=True)
            record = Record(os.getpid(), settings, node, open_files=raise_limit())
            for name, start in (("epmd", node.start_epmd), ("RabbitMQ", node.start_server)):
                self._children[name] = start()
                record = msgspec.structs.replace(record, processes=(*record.processes, self._children[name].pid))
                write_record(files, record)
            if not self._wait_ready(settings.port, version):
                return
        mark_started(files, login, version)
        self._expired, self._retry_at = None, 0.0
        broker = ManagedBroker(files, settings, node)
        if is_new:
            self._attempt(broker.restore_policies)
            self._attempt(broker.restore_queues)
        self._reconcile(broker)
        self._attempt(broker.save_logins)
        self._attempt(broker.enable_feature_flags)
        write_record(files, msgspec.structs.replace(record, is_ready=True))
        where = "every interface" if settings.is_exposed else "loopback"
        self._log(f"{f'RabbitMQ {version}'.strip()} is listening on port {settings.port} of {where}")

    def _wait_ready(self, port: int, version: str) -> bool:
        """Wait until the node accepts connections. Return False if `stop` is called first."""
        tls = ssl.create_default_context(cafile=self._files.ca_file)
        deadline = time.monotonic() + _START_LIMIT_S
        while self._should_run(starting=version):
            if answers_amqp(port, tls):
                return True
            if time.monotonic() > deadline:
                raise self._failure(f"RabbitMQ did not start within {_START_LIMIT_S:.0f} s")
            time.sleep(_START_POLL_S)
        return False

    def _watch(self, settings: Settings) -> None:
        """Return when `stop` is called or the settings change."""
        broker, checked, saved = ManagedBroker(self._files, settings), self._now(), time.monotonic()
        while self._should_run() and self._files.require_settings() == settings:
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
            is_new = ensure_certificates(self._files, self._files.require_settings().certificate_names, self._now())
        if is_new:
            self._log("issued a new server certificate")
        return is_new

    def _should_run(self, *, starting: str | None = None) -> bool:
        """Return False once `stop` has been called. Until then, raise `BrokerNodeError` if a child has exited.

        `starting` is the version of a node that has not opened its port yet.
        """
        for name, child in self._children.items():
            if child.poll() is not None and not self._is_stopping:
                if starting is not None:
                    note_refusal(self._files, starting)
                code = child.returncode
                how = f"exited with code {code}" if code >= 0 else f"was killed by signal {-code}"
                raise self._failure(f"{name} {how}")
        return not self._is_stopping

    def _failure(self, problem: str) -> BrokerNodeError:
        if output := log_tail(self._files.folder / "console.log"):
            self._log(f"RabbitMQ's last output:\n{output}")
        hint = f"see broker.log and console.log in {self._files.folder}"
        if has_database(self._files):
            hint += "; if they show that RabbitMQ cannot read its data, run `fleettrio broker rebuild`"
        return BrokerNodeError(f"the managed broker failed: {problem}", hint=hint)

    def _stop_children(self) -> None:
        try:
            stop_node(self._files)
        finally:
            while self._children:
                _, child = self._children.popitem()
                child.kill()  # in case it could not be recorded
                child.wait()
