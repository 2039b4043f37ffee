"""Hook sequences of the real clients, applied to a daemon with a real store."""

import json
import time

import pytest
import trio

from fleettrio.core.model.events import AgentSeen
from fleettrio.daemon.hooks.delivery import HookDeliverer
from fleettrio.daemon.hooks.handler import HookMethods
from fleettrio.daemon.hooks.spool import Spool
from fleettrio.daemon.hooks.transcript import TranscriptWatcher
from fleettrio.daemon.socket.auth.callers import Caller, Process
from fleettrio.daemon.socket.leases import Leases
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.daemon.views.digest import Digests
from fleettrio.integrations import hook as hook_program
from fleettrio.schema import Hook
from fleettrio.transports.base import AgentState
from fleettrio.transports.nonces import nonces_in
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.core.hook_delivery import ALL
from tests.support.runtime_host import running

PIPE = Connection(pid=1, uid=1)
SHARED_SERVER = Connection(pid=1, uid=1, ancestors=(Process(5, 4), Process(4, 1, is_server=True)))


class Client:
    def __init__(self, shell, harness, folder):
        self.shell, self.harness, self.gid, self.folder = shell, harness, shell.gid("worker"), folder
        self.deliverer, self.sessions = HookDeliverer(shell.executor), Sessions(shell.executor)
        digests = Digests(shell.executor)
        self.hooks = HookMethods(
            shell.executor, self.sessions, TranscriptWatcher(self.deliverer), digests, Spool(folder)
        )
        self.caller, self.connection = Caller(self.gid, "worker"), PIPE

    @property
    def entity(self):
        return self.shell.executor.gateway.roster.entities[self.gid]

    def input(self, event, turn="", session="session-1", output=None, **fields):
        fields |= {"hook_event_name": event, "prompt_id": turn, "turn_id": turn, "session_id": session}
        return json.dumps(fields | {"last_assistant_message": output}).encode()

    async def hook(self, *arguments, **fields):
        params = Hook(self.harness, self.input(*arguments, **fields))
        return (await self.hooks.hook(params, self.caller, self.connection)).stdout

    def save(self, *arguments, **fields):
        hook_program._spool(f"{time.monotonic_ns():020}.{self.harness}", self.input(*arguments, **fields))

    async def task(self):
        """Deliver a task and return its frame."""
        await self.shell.send("worker")
        (message,) = await self.deliverer.take(self.gid, whens=ALL, budget=9000, limit=1, via="hook", connection=PIPE)
        return message.text.framed

    async def replies(self):
        rows = self.shell.executor.gateway.ledger.queue(self.shell.gid("human"))
        return [(await self.shell.store.message(*row.key)).body for row in rows if row.kind == "REPLY"]


@pytest.fixture
async def client(harness, tmp_path, monkeypatch):
    monkeypatch.setenv("FLEETTRIO_HOME", str(tmp_path))
    monkeypatch.delenv("FLEETTRIO_TOKEN", raising=False)
    worker = agent("worker", "beta", harness=harness, pid=7)
    async with running("beta", tmp_path, MemoryBroker(), [worker], connected=False, deliver=False) as shell:
        yield Client(shell, harness, tmp_path / "run" / "hooks")


both = pytest.mark.parametrize("harness", ["claude", "codex"])
claude = pytest.mark.parametrize("harness", ["claude"])
codex = pytest.mark.parametrize("harness", ["codex"])


@both
async def test_late_end_of_the_previous_turn_changes_nothing(client):
    await client.hook("UserPromptSubmit", "t1", prompt="mine")
    await client.hook("UserPromptSubmit", "t2", prompt=await client.task())
    await client.hook("Stop", "t1", output="private")
    assert client.entity.status == "working"
    await client.hook("Stop", "t2", output="answer")
    assert await client.replies() == [b"answer"]


@both
async def test_prompt_with_a_task_takes_no_second_one(client):
    frame = await client.task()
    second, _ = await client.shell.send("worker")
    await client.hook("UserPromptSubmit", "t1", prompt=frame)
    assert await client.shell.is_state(second, "worker", "waiting")


@codex
@pytest.mark.parametrize("ends_first", [False, True])
async def test_end_of_a_cleared_thread_does_not_end_the_task(client, ends_first):
    await client.hook("SessionStart", session="old")
    frame = await client.task()
    if not ends_first:
        await client.hook("UserPromptSubmit", "t1", prompt=frame)
    await client.hook("SessionEnd", session="old")
    assert client.entity.status != "away"
    if ends_first:
        await client.hook("UserPromptSubmit", "t1", prompt=frame)
    assert client.entity.session == "session-1"
    await client.hook("Stop", "t1", output="answer")
    assert await client.replies() == [b"answer"]


@claude
@pytest.mark.parametrize("joins", [False, True])
async def test_queued_operator_prompt_withholds_the_reply_only_if_it_joins_the_turn(client, joins):
    await client.hook("UserPromptSubmit", "t1", prompt=await client.task())
    await client.hook("UserPromptSubmit", "t1", prompt="mine")
    if joins:
        await client.hook("PostToolUse", "t1")
    await client.hook("Stop", "t1", output="text")
    assert await client.replies() == ([] if joins else [b"text"])


@claude
async def test_queued_task_is_answered_by_the_following_turn(client):
    await client.hook("UserPromptSubmit", "t1", prompt="mine")
    await client.hook("UserPromptSubmit", "t1", prompt=await client.task())
    await client.hook("Stop", "t1", output="private")
    await client.hook("Stop", "t2", output="answer")
    assert await client.replies() == [b"answer"]


@codex
async def test_nonce_binds_one_thread_of_the_shared_server(client):
    client.caller, client.connection = Caller(), SHARED_SERVER
    frame = await client.task()
    client.shell.executor.echoes.expect(*nonces_in(frame))
    assert b"worker@beta" in await client.hook("UserPromptSubmit", "t1", prompt=frame)
    await client.hook("UserPromptSubmit", "t2", session="pasted-elsewhere", prompt=frame)
    assert client.entity.session == "session-1"
    await client.hook("Stop", "t1", output="answer")
    assert await client.replies() == [b"answer"]


@codex
@pytest.mark.parametrize(("body", "is_inline"), [(b"plain text", True), (b"Promise<User>", False)])
async def test_stop_hook_announces_a_body_that_codex_would_escape(client, body, is_inline):
    await client.shell.send("worker", body, when="turn")
    output = await client.hook("Stop", "t1", output="earlier")
    assert (body in output, b"fleet_read" in output) == (is_inline, not is_inline)
    await client.hook("Stop", "t1", output="answer")
    assert await client.replies() == [b"answer"]


@claude
@pytest.mark.parametrize(("prompts", "stored"), [((), "t1"), (("mine",), "")])
async def test_store_records_which_turn_may_answer(client, prompts, stored):
    for prompt in (await client.task(), *prompts):
        await client.hook("UserPromptSubmit", "t1", prompt=prompt)
    (row,) = await client.shell.store.unanswered(client.gid, 0)
    assert row.turn_id == stored


@both
async def test_saved_events_are_replayed_in_order_and_deleted(client):
    await client.hook("SessionStart")
    client.save("UserPromptSubmit", "t1", prompt=await client.task())
    client.save("Stop", "t1", output="answer")
    async with trio.open_nursery() as nursery:
        await nursery.start(client.hooks.run_replay)
        nursery.cancel_scope.cancel()
    assert await client.replies() == [b"answer"]
    assert not list(client.folder.glob("0*"))


@claude
async def test_spool_is_bounded_and_ignores_other_sessions(client):
    await client.hook("SessionStart")
    client.save("UserPromptSubmit", "t1", session="unattached", prompt="private")
    assert not list(client.folder.glob("0*"))
    for fields, limit in (({"tool_use_id": "1"}, 64), ({}, 256)):
        for _ in range(300):
            client.save("Event", **fields)
        assert len(list(client.folder.glob("0*"))) == limit


@codex
@pytest.mark.parametrize(("event", "expected"), [("PostToolUse", [7]), ("Stop", [7]), ("Interrupt", [])])
async def test_later_hook_acknowledges_a_tool_result(client, event, expected):
    confirmed = []

    async def confirm(lease, cursor):
        confirmed.append(cursor)

    leases = Leases(PIPE, confirm, None)
    client.sessions.leases.add(leases)
    async with leases.session(client.gid) as lease:
        lease.cursor = 7
    await client.hook(event, "t1")
    assert confirmed == expected


async def interrupt(client, turn):
    """Do what the daemon does once the client's key has ended the turn."""
    executor = client.shell.executor
    executor.agent_states.record_interrupt(client.gid, turn, AgentState.IDLE, executor.clock.now().wall)
    await executor.handle(AgentSeen(client.gid, "idle", observed=True))


@both
@pytest.mark.parametrize("event", ["PostToolUse", "PermissionRequest", "Stop"])
async def test_late_hook_of_an_interrupted_turn_neither_revives_nor_answers(client, event):
    await client.hook("UserPromptSubmit", "t1", prompt=await client.task())
    await interrupt(client, "t1")
    await client.hook(event, "t1", output="stale")
    assert (client.entity.status, client.shell.executor.agent_states.not_ready(client.gid, "idle")) == ("idle", None)
    await client.hook("UserPromptSubmit", "t2", prompt=await client.task())
    await client.hook("Stop", "t1", output="staler")
    await client.hook("Stop", "t2", output="answer")
    assert await client.replies() == [b"answer"]


@codex
async def test_new_prompt_reopens_the_id_of_an_interrupted_turn(client):
    await client.hook("UserPromptSubmit", "t1", prompt="mine")
    await interrupt(client, "t1")
    await client.hook("UserPromptSubmit", "t1", prompt=await client.task())
    assert client.entity.status == "working"
