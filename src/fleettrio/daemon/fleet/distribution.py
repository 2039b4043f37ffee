"""Distribute the fleet file over the broker.

Each host has a durable queue of signed fleet files (`core.model.topology.fleet_file_queues`). Any broker login can
publish to it, so only the owner's signature and the contents decide whether a file is installed.

Invariants:
1. A file is installed only if the pinned owner signed it, for this fleet, and the installed file does not
   supersede it. A conflicting file is merged (`identity.host`), so no revocation is lost.
2. A session reads the queue before it consumes any other, so a revocation precedes the revoked host's messages.
3. The queue has no consumer. An empty fetch therefore proves that no file is on its way, and a dead connection cannot
   keep a file from the next session. A transient queue receives copies, which only signal that it is time to fetch.
4. A file that was signed, imported or merged here is published to all hosts once. A host that misses it gets it from a
   peer (`core.fleet.repair`), as do the hosts of other regions (`core.inbound.fleet_files`).
"""

import contextlib
import secrets
from collections import Counter
from collections.abc import Awaitable, Callable

import trio

from fleettrio._util.observe import get_logger
from fleettrio.config.paths import Paths
from fleettrio.core.fleet.link import CONFIRM_LIMIT_S
from fleettrio.core.fleet.repair import RepairSchedule
from fleettrio.core.model.events import FleetFileChecked, FleetFileDue, HeartbeatDue
from fleettrio.core.model.requests import RepublishRequested
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import CONTROL, FLEET_FILES_KEPT, fleet_file_key, fleet_file_queues
from fleettrio.daemon.broker.port import BrokerSession, Lanes, QueueMismatch, RawDelivery
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.errors import ConfigError, SessionLost
from fleettrio.identity.host import update_fleet
from fleettrio.identity.private_files import FLEET_FILE_LIMIT, read_private
from fleettrio.ids import HostId
from fleettrio.wire.fleetfile import read_fleet
from fleettrio.wire.fleetmerge import supersedes

ADOPTION_S = 1.0
"""The time that hosts are given to install a file and announce its revision."""
_NEVER_EXPIRES = 0

log = get_logger("distribution")


async def send_fleet_file(executor: Executor, key: str, data: bytes, limit_s: float = CONFIRM_LIMIT_S) -> object:
    """Publish a fleet file with routing key `key`. Return the result, or None if there is none in time."""
    if executor.link.send_error():
        return None
    with contextlib.suppress(CallFailed, trio.TooSlowError):  # a call fails if the store does
        event = RepublishRequested(NEW_CALL, CONTROL, key, True, _NEVER_EXPIRES, {}, data, Lane.CONTROL)
        return await executor.request(event, object, limit_s=limit_s)
    return None


class Distributor:
    """Receives and publishes fleet files for the life of the daemon."""

    def __init__(
        self,
        paths: Paths,
        executor: Executor,
        reload: Callable[[], Awaitable[object]],
        beat_s: float,
        before_publish: Callable[[], Awaitable[None]],
    ) -> None:
        """`reload` applies the fleet file on disk, without publishing it."""
        self._paths = paths
        self._executor = executor
        self._reload = reload
        self._before_publish = before_publish
        self._beat_s = beat_s
        self._host = executor.gateway.settings.me.host
        self._queue = ""
        self._signals: trio.MemoryReceiveChannel[list[RawDelivery]] = trio.open_memory_channel[list[RawDelivery]](0)[1]
        self._fetching = trio.Lock()
        self._distributed = {executor.fleet.digest}
        """The digests of the files that this host need not publish to all."""
        self._repairs = RepairSchedule(self._host, executor.gateway.roster, beat_s)
        self._published = trio.Event()
        self.refused: Counter[str] = Counter()
        """The number of refused files for each reason."""

    async def open(self, broker: BrokerSession) -> None:
        """Declare this host's queues for a new session, and apply the files that are waiting."""
        (stored, signal), bindings = fleet_file_queues(self._host, secrets.token_hex(4))
        self._queue = stored.name
        try:
            await broker.declare((), (stored, signal), bindings)
        except QueueMismatch:  # `queue_type` has changed
            await self.fetch(broker)
            await broker.release(stored.name)
            await broker.delete_queue(stored.name, if_empty=False)
            await broker.declare((), (stored, signal), bindings)
        send, self._signals = trio.open_memory_channel[list[RawDelivery]](2)
        await broker.consume(signal.name, prefetch=1, deliveries=send)
        await self.fetch(broker)
        await self.stop_holding()
        if self._paths.owner_key_file.exists() or self._executor.fleet.conflicts:
            self._distributed.clear()  # it may have been signed or merged while the daemon was stopped

    async def stop_holding(self) -> None:
        """Release the stored messages that have waited since start-up for a newer fleet file."""
        if self._executor.gateway.awaits_fleet_file:
            await self._executor.handle(FleetFileChecked())

    @property
    def tasks(self) -> tuple[Callable[[Lanes], Awaitable[None]], ...]:
        """The tasks to run while the session is open."""
        return self._run_fetches, self._run_repairs

    async def _run_fetches(self, lanes: Lanes) -> None:
        async for signals in self._signals:
            for signal in signals:
                lanes.control.ack(signal.tag)
            await self.fetch_and_publish(lanes.control)

    async def fetch_and_publish(self, broker: BrokerSession) -> None:
        """Apply the files in this host's queue, and publish the result if it is a merge."""
        before = self._executor.fleet.digest
        await self.fetch(broker)
        if self._executor.fleet.digest != before:
            await self.publish()

    async def _run_repairs(self, _lanes: Lanes) -> None:
        while True:
            await self.publish()
            with trio.move_on_after(self._beat_s):
                await self._published.wait()
            if at_once := self._published.is_set():
                self._published = trio.Event()
                await trio.sleep(ADOPTION_S)
            await self.repair(at_once=at_once)

    async def repair(self, *, at_once: bool = False) -> None:
        """Send the file to the outdated peers that are due a copy."""
        for host in self._repairs.due(self._executor.clock.now(), at_once=at_once):
            await self._repair(host)

    async def fetch(self, broker: BrokerSession) -> None:
        """Apply the files in this host's queue. Raise `SessionLost` if a valid one cannot be installed."""
        async with self._fetching:
            before = self._executor.fleet.digest
            for _ in range(2 * FLEET_FILES_KEPT):  # a flood must not keep the session from opening
                delivery = await broker.get(self._queue)
                if delivery is None:
                    break
                await self._receive(delivery.body)
                broker.ack(delivery.tag)
            if self._executor.fleet.digest != before:
                await self._executor.handle(HeartbeatDue())

    async def _receive(self, data: bytes) -> None:
        current = self._executor.fleet
        try:
            fleet = read_fleet(data, pinned_owner=current.owner_key)
        except ConfigError as error:
            self._refuse("forged-fleet-file", str(error))
            return
        if fleet.fleet_id != current.fleet_id:
            self._refuse("forged-fleet-file", f"it is for fleet {fleet.fleet_id}")
        elif supersedes(current, fleet):
            self._refuse("older-fleet-file", f"it is revision {fleet.rev}, and this host has revision {current.rev}")
        elif fleet.digest != current.digest:
            try:
                await trio.to_thread.run_sync(update_fleet, self._paths, data)
                self._distributed.add(fleet.digest)
                await self._reload()
            except (ConfigError, OSError) as error:
                raise SessionLost(f"cannot install revision {fleet.rev} of the fleet file: {error}") from error
            installed = self._executor.fleet
            if installed.digest == fleet.digest:
                log.info("fleet file installed", rev=fleet.rev)
            elif installed.digest != current.digest:
                log.warning("conflicting fleet files merged", had=current.rev, received=fleet.rev, rev=installed.rev)

    async def publish(self) -> None:
        """Publish a new revision to all hosts and wait briefly for the confirm. A failed attempt is repeated later."""
        fleet = self._executor.fleet
        if fleet.digest in self._distributed or self._executor.link.send_error() or not (data := self._read()):
            return
        await self._before_publish()
        if await send_fleet_file(self._executor, fleet_file_key(), data) == "confirmed":
            self._distributed.add(fleet.digest)
            self._published.set()
            log.info("fleet file published", rev=fleet.rev)
            await self._executor.handle(HeartbeatDue())

    async def _repair(self, host: HostId) -> None:
        """Send the file to a peer's queue or, if that is on another broker, through the relays."""
        roster = self._executor.gateway.roster
        if host not in roster.peers or not roster.is_outdated(roster.peers[host]) or not (data := self._read()):
            return
        log.info("fleet file sent", host=host, rev=roster.trust_rev)
        if await send_fleet_file(self._executor, fleet_file_key(host), data) == "unroutable":
            await self._executor.handle(FleetFileDue(host, data))
            await trio.sleep(ADOPTION_S)  # it passes the file on, so the rest of its region needs no copy

    def _read(self) -> bytes | None:
        try:
            return read_private(self._paths.fleet_file, FLEET_FILE_LIMIT)
        except ConfigError as error:
            log.error("fleet file not published", problem=str(error))
            return None

    def _refuse(self, reason: str, detail: str) -> None:
        self.refused[reason] += 1
        log.warning("fleet file refused", reason=reason, detail=detail)
