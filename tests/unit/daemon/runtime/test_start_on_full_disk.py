"""A daemon may start while its store is not writable."""

import trio

from fleettrio.core.model.actions import Launch
from tests.support.core.spawning import hosts, spawn
from tests.support.runtime_host import running


async def test_an_agent_that_was_starting_is_adopted(tmp_path, memory):
    world, alpha, beta = hosts()
    spawn(alpha)
    world.settle()
    launches, launched = trio.open_memory_channel[Launch](1)
    async with running("beta", tmp_path, memory, connected=False, launches=launches) as host:
        host.gateway.spawns.rows.update(beta.gateway.spawns.rows)
        host.gateway.roster.put_starting(*beta.gateway.roster.starting.values())
        host.store.refuses_writes = True
        await host.executor.start()
        assert host.gateway.store_error
        assert launched.receive_nowait().again
