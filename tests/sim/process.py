"""A simulated daemon process: the real core, executor, batch functions and store, driven step by step.

The process may crash or lose a broker connection before every side effect (`Process.step`), that is, between any two
actions and on both sides of each commit.
"""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from fleettrio.core.gateway import Gateway
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.daemon.clock import StallDetector
from fleettrio.daemon.fleet.realm import CoordinatorRealm
from fleettrio.daemon.runtime.calls import PendingCalls
from fleettrio.daemon.runtime.executor import Executor, StoreRequest
from fleettrio.daemon.runtime.store_reads import read
from fleettrio.errors import SessionLost
from fleettrio.ids import Gid, Now, Seconds
from fleettrio.wire.sealing import Opener
from fleettrio.wire.signing import Signer, Verifier
from tests.sim.delivery import DeliveryWorker
from tests.sim.disk import SyncStore
from tests.sim.files.folder import FileWorker
from tests.sim.sessions import Port, Sessions
from tests.sim.world import Crash, World
from tests.support.core.builders import FLEET, seed_of

if TYPE_CHECKING:
    from tests.sim.host import Host

BROKER_TIMEOUT_S = 20.0
"""Two AMQP heartbeat intervals, after which either end considers a silent connection dead."""


class _Gateway(Gateway):
    """The real gateway, with a count of the events that it handles."""

    world: World

    def decide(self, event: ev.Event, now: Now) -> list[do.Action]:
        self.world.events += 1
        return super().decide(event, now)


class _Calls(PendingCalls):
    """Passes call results to their callbacks in order, after a short delay."""

    def __init__(self, process: Process) -> None:
        super().__init__()
        self._process = process
        self._last_at = 0.0
        self.callbacks: dict[int, Callable[[object], Awaitable[None]]] = {}

    def resolve(self, number: int, result: object) -> None:
        self._process.step()
        callback = self.callbacks.pop(number, None)
        if callback is not None:
            world = self._process.world
            self._last_at = max(self._last_at, world.now + world.short_delay())
            self._process.schedule(self._last_at - world.now, lambda: callback(result))


class Process:
    """One run of a host's daemon, from start-up until it exits or crashes."""

    def __init__(self, host: Host, number: int, **ports: Port) -> None:
        self.host, self.world, self.number = host, host.world, number
        self.is_dead = False
        self.store = SyncStore(host.disk, self._commit_step, host.record_write)
        gateway = _Gateway(*host.settings())
        gateway.world = host.world
        self._stall_detector = StallDetector(BROKER_TIMEOUT_S, lambda: (host.clock.now().mono, Seconds(0.0)))
        self.calls = _Calls(self)
        self.files = FileWorker(self)
        self.executor = Executor(
            gateway,
            self.store,
            host.clock,
            Port[do.WatchEntity](self, self._watch),
            Port[StoreRequest](self, self._read),
            stall_detector=self._stall_detector,
            calls=self.calls,
            files=self.files,
            **ports,
        )
        self.opener = Opener([seed_of(host.name)])
        signer = Signer(FLEET, host.name, 1, seed_of(host.name))
        self.verifier = Verifier(host.fleet, self.opener)
        self.links = [Sessions(self, self.executor, host.broker, signer, self.verifier)]
        if host.coordinator is not None:
            leads = host.coordinator.fleet
            signer = Signer(leads.fleet_id, host.name, 1, seed_of(host.name))
            realm = CoordinatorRealm(self.executor)
            self.links.append(Sessions(self, realm, host.world.leads, signer, Verifier(leads, self.opener)))
        self.workers: dict[Gid, DeliveryWorker] = {}
        self._frozen_until = 0.0
        self._sweep_at: float | None = None

    # --- lifecycle

    def step(self) -> None:
        """Possibly inject a crash or a connection loss. Call this before every side effect."""
        if self.is_dead:
            raise Crash
        if self.world.faults.fires("crash"):
            self.die()
            raise Crash
        for link in self.links:
            if link.current and self.world.faults.fires("link-loss"):
                link.lose("reset by peer")

    def _commit_step(self) -> None:
        """Act like `step`, with the additional chance of a crash just before or after a commit."""
        self.step()
        if self.world.faults.fires("crash-at-a-commit"):
            self.die()
            raise Crash

    def die(self) -> None:
        """Stop without notifying anyone, as on SIGKILL. The kernel closes the sockets."""
        if self.is_dead:
            return
        self.is_dead = True
        for link in self.links:
            if link.path:
                link.path.cut(self.world.short_delay())
        self.host.on_process_exit()

    def schedule(self, seconds: float, step: Callable[[], Awaitable[None]], link: Sessions | None = None) -> None:
        self.world.after(seconds, lambda: self.enter(step, link))

    async def enter(self, step: Callable[[], Awaitable[None]], link: Sessions | None = None) -> None:
        """Run `step` in this process: not at all if it is dead, and later if it is frozen.

        If the step raises `SessionLost`, end the session of `link`, which defaults to the fleet's broker.
        """
        if self.is_dead:
            return
        if self.world.now < self._frozen_until:
            self.schedule(self._frozen_until - self.world.now, step, link)
            return
        try:
            await step()
        except Crash:
            return
        except SessionLost as error:
            (link or self.links[0]).lose(str(error))
        self._schedule_sweep()

    def _schedule_sweep(self) -> None:
        deadline = self.executor.gateway.next_deadline()
        if deadline is None or self.is_dead:
            return
        at = max(self.world.now, deadline - 1_000.0)
        if self._sweep_at is not None and self._sweep_at <= at:
            return
        self._sweep_at = at
        self.schedule(at - self.world.now, lambda: self._sweep(at))

    async def _sweep(self, at: float) -> None:
        if self._sweep_at != at:
            return
        self._sweep_at = None
        for link in self.links:
            await link.sweep()
        await self.executor.expire()

    async def start(self) -> None:
        await self.executor.start()
        await self.files.start()
        self.schedule(StallDetector.EVERY_S, self._tick)
        for link in self.links:
            link.schedule(self.world.short_delay(0.01, 0.3), link.connect)

    async def _tick(self) -> None:
        self.schedule(StallDetector.EVERY_S, self._tick)
        if stall := self._stall_detector.tick():
            await self.executor.handle(ev.ProcessStalled(stall.seconds, stall.slept))

    def lose(self, reason: str, broker_detects_s: float = 0.001, client_detects_s: float = 0.001) -> None:
        """Cut the connections to all brokers."""
        for link in self.links:
            link.lose(reason, broker_detects_s, client_detects_s)

    async def leave(self) -> None:
        """Close all sessions gracefully, as on SIGTERM."""
        for link in self.links:
            await link.leave()

    def freeze(self, seconds: float) -> None:
        self._frozen_until = self.world.now + seconds

    # --- the store and the agents

    def _read(self, request: StoreRequest) -> None:
        self.schedule(self.world.short_delay(0.0001, 0.003), lambda: read(request, self.executor))

    def _watch(self, watch: do.WatchEntity) -> None:
        """Keep one delivery worker for each available push agent, as the daemon does."""
        entity = watch.entity
        is_there = entity.wakes if entity.status == "away" else entity.status != "gone"
        is_wanted = watch.present and entity.transport != "pull" and is_there
        if entity.gid in self.workers and not is_wanted:
            worker = self.workers.pop(entity.gid)
            worker.close()
            self.executor.unregister_worker(entity.gid, worker)
        elif is_wanted and entity.gid not in self.workers:
            worker = self.workers[entity.gid] = DeliveryWorker(self, entity, self.host.agents[entity.gid])
            self.executor.register_worker(entity.gid, worker)
