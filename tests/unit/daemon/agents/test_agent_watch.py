"""The session file of an agent that is in a turn is polled for changes that no hook reports."""

import json

import trio
import trio.testing

from fleettrio.core.model.events import AgentSeen
from fleettrio.daemon.agents.agent_watch import watch_session_files
from fleettrio.integrations.harnesses import integration_of
from fleettrio.transports.base import AgentState
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.runtime_host import running, until


async def test_agent_that_was_killed_in_a_turn_stays_away(tmp_path):
    worker, file = agent("worker", "beta"), tmp_path / "77.json"
    async with running("beta", tmp_path, MemoryBroker(), [worker], connected=False, deliver=False) as host:
        states, began = host.executor.agent_states, host.executor.clock.now().wall
        file.write_text(json.dumps({"pid": 77, "sessionId": "s", "status": "busy", "statusUpdatedAt": began}))
        states.set_session_file(worker.gid, "s", file, integration_of("claude").session_file)
        states.record_hook(worker.gid, AgentState.WORKING, began)
        await host.executor.handle(AgentSeen(worker.gid, "away", observed=True))

        def status():
            return host.gateway.roster.entities[worker.gid].status

        async with trio.open_nursery() as nursery:
            await nursery.start(watch_session_files, host.executor)
            await until(lambda: status() != "away" or not states.in_turns())
            nursery.cancel_scope.cancel()
        assert status() == "away"


async def test_a_file_that_is_found_after_the_first_hook_of_a_turn_is_watched(tmp_path):
    worker, file = agent("worker", "beta"), tmp_path / "77.json"
    async with running("beta", tmp_path, MemoryBroker(), [worker], connected=False, deliver=False) as host:
        states, ended = host.executor.agent_states, host.executor.clock.now().wall - 10_000
        file.write_text(json.dumps({"pid": 77, "sessionId": "s", "status": "idle", "statusUpdatedAt": ended}))
        async with trio.open_nursery() as nursery:
            await nursery.start(watch_session_files, host.executor)
            states.record_hook(worker.gid, AgentState.WORKING, ended - 1)
            await host.executor.handle(AgentSeen(worker.gid, "working", observed=True))
            await trio.testing.wait_all_tasks_blocked()
            states.set_session_file(worker.gid, "s", file, integration_of("claude").session_file)
            await until(lambda: host.gateway.roster.entities[worker.gid].status == "idle")
            nursery.cancel_scope.cancel()
