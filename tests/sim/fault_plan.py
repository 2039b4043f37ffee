"""Scheduled faults that affect a whole host, such as restarts, partitions, freezes and clock steps."""

import functools
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from tests.sim.files.workload import schedule_file_faults
from tests.sim.process import BROKER_TIMEOUT_S
from tests.sim.world import LARGE_SKEW_MS

if TYPE_CHECKING:
    from tests.sim.host import Host
    from tests.sim.world import World


def schedule_host_faults(world: World, hosts: list[Host], from_s: float, to_s: float) -> None:
    """Schedule each host fault once or twice, on random hosts. Only those enabled in this run take effect."""
    for kind, fault in _HOST_FAULTS.items():
        for _ in range(world.rng.randint(1, 2)):
            host = world.rng.choice(hosts)
            world.after(world.rng.uniform(from_s, to_s), functools.partial(_inject, kind, fault, host))
    schedule_file_faults(world, hosts, from_s, to_s)


async def _inject(kind: str, fault: Callable[[Host], Awaitable[None]], host: Host) -> None:
    if host.world.faults.fires_scheduled(kind):
        await fault(host)


async def _restart(host: Host) -> None:
    """Shut the daemon down gracefully, as SIGTERM does. The host then starts a new one."""
    process = host.process
    if process is not None:
        await process.enter(process.leave)
        process.die()


async def _partition(host: Host) -> None:
    """Cut the network silently, so that each end detects the loss in its own time."""
    rng, process = host.world.rng, host.process
    host.is_partitioned = True
    if process is not None:
        process.lose("heartbeat missed", rng.uniform(1.0, BROKER_TIMEOUT_S), rng.uniform(1.0, BROKER_TIMEOUT_S))

    async def reconnect() -> None:
        host.is_partitioned = False

    host.world.after(rng.uniform(3.0, 30.0), reconnect)


async def _freeze(host: Host) -> None:
    """Suspend the daemon, as SIGSTOP or a laptop's sleep does. It keeps its unacknowledged deliveries."""
    process, seconds = host.process, host.world.rng.uniform(2.0, 35.0)
    if process is not None:
        process.freeze(seconds)
        if seconds > BROKER_TIMEOUT_S:
            process.lose("closed by the broker", BROKER_TIMEOUT_S, seconds)


def _set_skew(host: Host, skew_ms: int) -> None:
    is_allowed = abs(skew_ms) <= LARGE_SKEW_MS or host.world.faults.fires_scheduled("large-skew")
    host.clock.set_skew(skew_ms if is_allowed else max(-LARGE_SKEW_MS, min(skew_ms, LARGE_SKEW_MS)))


async def _skew_clock(host: Host) -> None:
    """Skew the wall clock, usually a little and sometimes beyond what hosts tolerate."""
    rng = host.world.rng
    _set_skew(host, rng.randint(-12_000, 12_000) if rng.random() < 0.8 else rng.randint(-90_000, 90_000))


async def _step_clock(host: Host) -> None:
    """Step the wall clock, and in half of the cases correct it later."""
    rng = host.world.rng
    _set_skew(host, rng.choice((-1, 1)) * rng.randint(1_000, 20_000 if rng.random() < 0.8 else 60_000))

    async def correct() -> None:
        host.clock.set_skew(0)

    if rng.random() < 0.5:
        host.world.after(rng.uniform(1.0, 20.0), correct)


async def _replay_heartbeats(host: Host) -> None:
    """Restart the host and switch it off, then replay its old heartbeats once peers consider it offline."""
    world, others = host.world, [other for other in host.world.hosts if other is not host]
    await _restart(host)
    started_at = world.now

    async def switch_off() -> None:
        if host.process is not None:
            host.is_off = True
            epoch = host.process.executor.gateway.components.epochs.epoch
            host.process.die()
            up_to_date = [viewer for viewer in others if viewer.knows_epoch(host.name, epoch)]
            world.after(19.0, lambda: replay(up_to_date))

    async def replay(viewers: list[Host]) -> None:
        observers = [(viewer, viewer.clock.skew_ms) for viewer in viewers if viewer.sees_offline(host.name)]
        for at, heartbeat in list(world.broker.heartbeats):
            if at < started_at and heartbeat.routing_key == f"roster.{host.name}._gateway":
                world.broker.put(heartbeat)
        world.after(0.5, lambda: check(observers))

    async def check(viewers: list[tuple[Host, int]]) -> None:
        if not host.is_off:
            return
        for viewer, skew_ms in viewers if not world.clones else ():  # a clone sends real heartbeats
            if viewer.process and viewer.clock.skew_ms == skew_ms and not viewer.sees_offline(host.name):
                world.history.presence_violations.append(
                    f"{host.name} is switched off but {viewer.name} shows it online"
                )
        host.is_off = False
        await host.start()

    world.after(8.0, switch_off)


async def _clone(host: Host) -> None:
    """Start a second machine from a copy of the host's disk, so that two hosts use one key."""
    world = host.world
    if not world.clones:
        world.clones.append(host.clone())
        await world.clones[0].start()


_HOST_FAULTS: dict[str, Callable[[Host], Awaitable[None]]] = {
    "restart": _restart,
    "partition": _partition,
    "freeze": _freeze,
    "clock-skew": _skew_clock,
    "clock-step": _step_clock,
    "stale-heartbeat": _replay_heartbeats,
    "cloned-state": _clone,
}
