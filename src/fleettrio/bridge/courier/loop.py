"""The loop of `fleettrio-bridge run`.

Pushing, and polling for each handle, are separate jobs that take turns on one thread. A turn handles at most one batch
and each job has its own backoff, so that neither a backlog nor a failure in one job starves the others.
"""

import contextlib
import functools
import random
import time
from collections.abc import Callable, Collection, Iterator
from typing import NoReturn

from fleettrio._util.locks import take_lock
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.courier.client import Client
from fleettrio.bridge.courier.transfer import Poller, connect, courier_id, push_spools
from fleettrio.bridge.outgoing import spool_handles
from fleettrio.bridge.receipts import Receipt
from fleettrio.bridge.refusals import HINTS, Refusal
from fleettrio.bridge.rendezvous.protocol import MAX_BATCH
from fleettrio.bridge.retention import prune
from fleettrio.bridge.settings import Bridge, open_bridge
from fleettrio.bridge.throttled_log import ThrottledLog
from fleettrio.errors import FleetTrioError

_SPOOL_CHECK_S = 0.1
_SETTINGS_CHECK_S = 0.5
_PUSH_TURN_S = 0.5
_MIN_BACKOFF_S, _MAX_BACKOFF_S = 1.0, 60.0
_RETRY_REFUSED_S = 600
_RETRY_QUOTA_S = 30
_MTIME_RESOLUTION_S = 2


def run_courier(root: Root, sources: Collection[str] = ()) -> NoReturn:
    """Push and poll until interrupted. Only a problem at start-up raises `FleetTrioError`."""
    connect(open_bridge(root, sources)).close()
    log = ThrottledLog("courier")
    with _sole_courier(root):
        while True:
            try:
                _run_until_reconfigured(root, sources)
            except (FleetTrioError, OSError) as error:
                log.warning("paused until the settings are valid", **_describe(error))
                time.sleep(_SETTINGS_CHECK_S)


@contextlib.contextmanager
def _sole_courier(root: Root) -> Iterator[None]:
    """Hold the root's courier lock, which the kernel releases if the process dies. Remove `alive` at the end."""
    try:
        lock = take_lock(root.bridge / "run")  # its pid lets `fleettrio service install` take over
    except BlockingIOError:
        raise FleetTrioError(
            f"another `fleettrio-bridge run` is using {root.path}", hint="keep that one, or stop it first"
        ) from None
    with lock:
        try:
            yield
        finally:
            root.alive.unlink(missing_ok=True)


def _run_until_reconfigured(root: Root, sources: Collection[str]) -> None:
    bridge = open_bridge(root, sources)
    started_as = courier_id(bridge)
    # Separate logs keep a flood of refused envelopes from hiding an outage.
    log, refusals = ThrottledLog("courier"), ThrottledLog("courier")
    with contextlib.closing(connect(bridge)) as client:
        log.info("running", host=bridge.host, rendezvous=client.address, receive=",".join(bridge.settings.receive))
        jobs = [push := _Job("push", _Pusher(bridge, client, refusals).turn, log)]
        for handle in bridge.settings.receive:
            turn = functools.partial(_poll_turn, bridge, Poller(bridge, client, handle), refusals)
            jobs.append(_Job(f"poll for {handle}", turn, log, on_recovery=push.wake))
        while courier_id(open_bridge(root, sources)) == started_as:
            prune(root)
            until = time.monotonic() + _SETTINGS_CHECK_S
            while (now := time.monotonic()) < until:
                job = min(jobs, key=lambda job: job.due)
                if job.due <= now:
                    job.take_turn()
                else:
                    time.sleep(min(job.due, until) - now)


class _Job:
    """Schedules `turn`, which returns the seconds until its next call, and backs off while it fails."""

    def __init__(
        self, name: str, turn: Callable[[], float], log: ThrottledLog, on_recovery: Callable[[], None] = lambda: None
    ) -> None:
        self.due = time.monotonic()
        self._name = name
        self._turn = turn
        self._log = log
        self._on_recovery = on_recovery
        self._backoff_s = 0.0
        self._failure_logged = False

    def wake(self) -> None:
        self.due = min(self.due, time.monotonic())

    def take_turn(self) -> None:
        try:
            delay_s = self._turn()
        except (FleetTrioError, OSError) as error:
            self._failure_logged |= self._log.warning(f"{self._name} failed", **_describe(error))
            self._backoff_s = min(2 * (self._backoff_s or _MIN_BACKOFF_S), _MAX_BACKOFF_S)
            delay_s = random.uniform(self._backoff_s / 2, self._backoff_s)  # noqa: S311 - jitter
        else:
            if self._failure_logged:
                self._log.info(f"{self._name} recovered")
            if self._backoff_s:
                self._on_recovery()
            self._backoff_s, self._failure_logged = 0.0, False
        self.due = time.monotonic() + delay_s


class _Pusher:
    """Makes a pass over the spools whenever they change. A pass spans turns, so a backlog is listed only once."""

    def __init__(self, bridge: Bridge, client: Client, log: ThrottledLog) -> None:
        self._bridge = bridge
        self._client = client
        self._log = log
        self._pass: Iterator[Receipt | Refusal] | None = None
        self._listed: list[float] | None = None
        self._relist_at = 0.0
        self._retry_at: dict[str, float] = {}
        """The refused paths and destinations. Each is left out of the passes that start before its time."""

    def turn(self) -> float:
        if self._pass is None:
            if not self._needs_pass():
                return _SPOOL_CHECK_S
            self._pass = push_spools(self._bridge, self._client, skip=set(self._retry_at))
        until = time.monotonic() + _PUSH_TURN_S
        try:
            for count, result in enumerate(self._pass, 1):
                if isinstance(result, Refusal):
                    delay_s = _RETRY_QUOTA_S if result.reason == "quota" else _RETRY_REFUSED_S
                    self._retry_at[result.item] = time.monotonic() + delay_s
                    _log_refusal(self._log, result)
                if count == MAX_BATCH or time.monotonic() > until:
                    return 0
        except FleetTrioError, OSError:
            self._pass = self._listed = None
            raise
        self._pass = None
        return _SPOOL_CHECK_S

    def _needs_pass(self) -> bool:
        now = time.monotonic()
        if now >= min([self._relist_at, *self._retry_at.values()]):
            self._retry_at = {item: at for item, at in self._retry_at.items() if at > now}
            self._relist_at, self._listed = now + _RETRY_REFUSED_S, None
        root, mtimes = self._bridge.root, []
        for handle in spool_handles(root):
            with contextlib.suppress(FileNotFoundError):
                mtimes.append((root.outbox(handle) / "new").stat().st_mtime)
        if mtimes == self._listed:
            return False
        # A folder that has just changed can change again without getting a new mtime.
        self._listed = None if any(abs(time.time() - mtime) < _MTIME_RESOLUTION_S for mtime in mtimes) else mtimes
        return True


def _poll_turn(bridge: Bridge, poller: Poller, log: ThrottledLog) -> float:
    for result in poller.poll():
        if isinstance(result, Refusal):
            _log_refusal(log, result)
    bridge.root.alive.touch(0o600)
    return 0 if poller.has_more else bridge.settings.poll_s


def _log_refusal(log: ThrottledLog, refusal: Refusal) -> None:
    log.warning("refused", item=refusal.item, reason=refusal.reason, error=refusal.detail, hint=HINTS[refusal.reason])


def _describe(error: FleetTrioError | OSError) -> dict[str, str]:
    if isinstance(error, OSError):
        return {"reason": "io", "error": str(error), "hint": "check the root's permissions and free space"}
    return {"reason": getattr(error, "reason", "settings"), "error": str(error), "hint": error.hint}
