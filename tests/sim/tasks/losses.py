"""Faults that lose data: a store that is restored from a backup, and a broker that is rebuilt without its messages."""

from fleettrio.core.model.requests import PauseRequested
from fleettrio.daemon.store.rollback import make_safe
from fleettrio.daemon.store.tables import ENTITY
from tests.sim.disk import copy_of
from tests.support.core.builders import TRACE

RESTORE, REBUILD = "store-restore", "broker-rebuild"


class Losses:
    def __init__(self, stage):
        self._stage, self._world = stage, stage.world
        self._restored_at = {}

    def schedule(self):
        self._stage.at_random(self._back_up, self._world.rng.choice(self._world.hosts))
        self._stage.at_random(self._rebuild_soon, self._world.rng.choice(self._world.hosts))

    async def _back_up(self, host):
        world, store_number, copied_at = self._world, host.store_number, self._world.now
        if RESTORE not in world.faults.enabled:
            return
        copy = copy_of(host.disk)

        async def restore():
            if host.store_number != store_number or not world.faults.fires_scheduled(RESTORE):
                return
            restore_store(host, copy)
            self._restored_at[host.name] = world.now
            for model in host.models:
                model.client.gaps.append((copied_at, world.now))

        world.after(world.rng.uniform(0.5, 15.0), restore)

    async def _rebuild_soon(self, host):
        """Let messages for one host collect at the broker, and then lose them with all others."""
        world = self._world
        if not world.faults.fires_scheduled(REBUILD):
            return
        disconnect(host)

        async def stop():
            for each in () if world.faults.is_healed else world.hosts:
                disconnect(each)
            world.after(0.5, rebuild)

        async def rebuild():
            if world.faults.is_healed:
                return
            world.broker.rebuild()
            for each in world.hosts:
                each.is_partitioned = False

        world.after(world.rng.uniform(2.0, 10.0), stop)

    def exempt_forgotten(self):
        """Treat what a restored host had sent like the messages of a replaced machine, whose statuses are gone too."""
        history = self._world.history
        members = {one.number: one.agent for one in history.injections} | {
            one.number: one.client for one in history.pulls
        }
        for message in [*history.messages.values()]:
            if message.sent_at <= self._restored_at.get(message.sender.host, -1.0):
                if message.route == "any" and message.number in members:  # a delivery to any other remains a violation
                    history.move_task(message, members[message.number].gid)
                history.exempt[message.key] = "sender replaced"


def restore_store(host, copy):
    if host.process:
        host.process.die()
    for entity in host.entities:  # a daemon stores each agent when it attaches, whereas these exist from the start
        if not copy.execute("SELECT 1 FROM entity WHERE gid = ?", (entity.gid,)).fetchone():
            copy.execute(ENTITY.replace_sql(), ENTITY.values(entity))
    make_safe(copy, host.clock.now().wall)
    host.replace_store(copy)


async def resume_host(host):
    """Release what a restored store holds, as its operator."""
    process = host.process
    fields = {"sender": host.parties[0].gid, "msg_id": process.executor.new_msg_id(), "trace_id": TRACE}
    request = PauseRequested(call=process.calls.new(), host=host.name, target=host.name, on=False, **fields)
    await process.enter(lambda: process.executor.handle(request))


def disconnect(host):
    host.is_partitioned = True
    if host.process:
        host.process.lose("closed by the broker")
