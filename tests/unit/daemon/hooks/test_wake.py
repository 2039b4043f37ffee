"""The background hook that wakes an agent: only the newest call waits, and no call loses a message."""

import functools
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio
import trio.testing

from fleettrio.daemon.hooks.delivery import HookDeliverer
from fleettrio.daemon.hooks.handler import HookMethods
from fleettrio.daemon.hooks.transcript import TranscriptWatcher
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.daemon.views.digest import Digests
from fleettrio.schema import Hook, HookAnswer
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.runtime_host import RuntimeHost, running, until

STOPPED = json.dumps({"hook_event_name": "Stop", "session_id": "s-1", "transcript_path": "", "cwd": "/"}).encode()


class WakeCalls:
    """Runs `hook.wait` calls for one agent and records their results."""

    def __init__(self, shell: RuntimeHost) -> None:
        executor = shell.executor
        self.hooks = HookMethods(
            executor, Sessions(executor), TranscriptWatcher(HookDeliverer(executor)), Digests(executor)
        )
        self.caller = Caller(shell.gid("worker"), "worker")
        self.results: dict[int, HookAnswer] = {}

    async def call(self, number: int) -> None:
        self.results[number] = await self.hooks.wait(
            Hook("claude", STOPPED), self.caller, Connection(pid=number, uid=1)
        )


@pytest.fixture
async def beta(tmp_path: Path) -> AsyncIterator[RuntimeHost]:
    """A host whose agent receives messages only through hooks and polls."""
    worker = agent("worker", "beta")
    async with running("beta", tmp_path, MemoryBroker(), [worker], connected=False, deliver=False) as shell:
        yield shell


async def test_newer_call_replaces_the_older_one(beta: RuntimeHost) -> None:
    calls = WakeCalls(beta)
    async with trio.open_nursery() as nursery:
        for number in (1, 2):
            nursery.start_soon(calls.call, number)
            await trio.testing.wait_all_tasks_blocked()
        assert calls.results == {1: HookAnswer()}
        await beta.send("worker", b"wake up")
    assert b"wake up" in calls.results[2].stderr
    assert calls.results[2].code == 2


async def test_replaced_call_still_returns_the_message_it_took(
    beta: RuntimeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The newer call arrives while the older one is loading its message, as when a turn ends at that moment."""
    calls, is_reading, may_read = WakeCalls(beta), trio.Event(), trio.Event()
    read = beta.store.lookup_inbox

    async def slow(keys: object) -> object:
        is_reading.set()
        await may_read.wait()
        return await read(keys)  # type: ignore[arg-type]

    async with trio.open_nursery() as nursery:
        nursery.start_soon(calls.call, 1)
        await trio.testing.wait_all_tasks_blocked()
        monkeypatch.setattr(beta.store, "lookup_inbox", slow)
        nursery.start_soon(functools.partial(beta.send, "worker", b"wake up"))
        await is_reading.wait()
        nursery.start_soon(calls.call, 2)
        await trio.testing.wait_all_tasks_blocked()
        may_read.set()
        await until(lambda: 1 in calls.results, "the answer to the first call")
        assert b"wake up" in calls.results[1].stderr
        assert 2 not in calls.results
        nursery.cancel_scope.cancel()
