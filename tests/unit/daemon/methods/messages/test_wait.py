"""Long polls with a real store: a result decided just before the timeout still reaches the client."""

import contextlib
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from pathlib import Path

import pytest
import trio

from fleettrio.core.model import actions as do
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import NO_CALL
from fleettrio.daemon.hooks.delivery import HookDeliverer
from fleettrio.daemon.methods.messages.wait import WaitMethods
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.store.handoff import Ticket
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.messages import Viewer
from fleettrio.ids import MsgId, WallMs
from fleettrio.schema import Pull, Wait
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.core.hook_delivery import ALL
from tests.support.runtime_host import RuntimeHost, running, until

CLIENT, HOOK = Connection(pid=1, uid=1, session="client"), Connection(pid=2, uid=1, session="hook")
TIMEOUT_S = 2.0
"""Long enough for the core to decide a result, even on a busy machine."""


@pytest.fixture
async def beta(tmp_path: Path) -> AsyncIterator[RuntimeHost]:
    """A host with one agent that uses hooks and one that pulls its messages."""
    agents = [agent("worker", "beta"), agent("lead", "beta", takes="pull", transport="pull")]
    async with running("beta", tmp_path, MemoryBroker(), agents, connected=False, deliver=False) as shell:
        yield shell


@pytest.fixture
def waiting(beta: RuntimeHost) -> WaitMethods:
    lookup = Lookup(beta.executor)
    return WaitMethods(beta.executor, lookup, Viewer(beta.executor, lookup))


def caller(beta: RuntimeHost, name: str) -> Caller:
    return Caller(beta.gid(name), name)


class _DelayedTicket:
    """A transaction whose commit is not reported until `may_end` is set."""

    def __init__(self, ticket: Ticket, may_end: trio.Event) -> None:
        self._ticket, self._may_end = ticket, may_end

    async def done(self) -> object:
        await self._may_end.wait()
        return await self._ticket.done()

    async def failure(self):
        with trio.CancelScope(shield=True):
            await self._may_end.wait()
        return await self._ticket.failure()


@contextlib.contextmanager
def busy_disk(beta: RuntimeHost, monkeypatch: pytest.MonkeyPatch) -> Iterator[trio.Event]:
    """Delay the completion of new store writes until the yielded event is set."""
    may_end, submit = trio.Event(), beta.store.submit

    def held(actions: Sequence[do.StoreAction], at: WallMs, *, may_wait: bool = False) -> _DelayedTicket:
        return _DelayedTicket(submit(actions, at, may_wait=may_wait), may_end)

    with monkeypatch.context() as patch:
        patch.setattr(beta.store, "submit", held)
        yield may_end


async def race_with_timeout[T](
    beta: RuntimeHost,
    monkeypatch: pytest.MonkeyPatch,
    wait: Callable[[], Awaitable[T]],
    send: Callable[[], Awaitable[object]],
) -> T:
    """Return the result of `wait` when `send` is processed before its timeout but committed after it."""
    results: list[T] = []

    async def waits() -> None:
        results.append(await wait())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(waits)
        await until(lambda: any(map(beta.gateway.components.calls.is_open, range(99))), "the call")
        began = trio.current_time()
        with busy_disk(beta, monkeypatch) as may_end:
            nursery.start_soon(send)
            await until(lambda: trio.current_time() > began + 2 * TIMEOUT_S, "the call's timeout")
            assert results == []
            may_end.set()
    return results[0]


async def send_task(beta: RuntimeHost, to: str = "worker") -> MsgId:
    msg_id, _ = await beta.send(to, b"do it")
    return msg_id


async def test_an_answer_that_comes_at_the_end_of_a_wait_is_its_result(
    beta: RuntimeHost, waiting: WaitMethods, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent = await send_task(beta)
    deliverer = HookDeliverer(beta.executor)
    delivered = await deliverer.take(beta.gid("worker"), whens=ALL, budget=9_000, limit=20, via="hook", connection=HOOK)
    await deliverer.confirm(beta.gid("worker"), nonces=[delivered[0].nonce])

    async def reply() -> None:
        call = beta.executor.calls.new()
        replied = ask.ReplyRequested(
            call=call, sender=beta.gid("worker"), original=delivered[0].row, body=b"done", msg_id=beta.new_id()
        )
        await beta.executor.handle(replied)

    waited = await race_with_timeout(
        beta, monkeypatch, lambda: waiting.wait(Wait([sent], "answer", TIMEOUT_S), caller(beta, "human"), CLIENT), reply
    )
    assert [answer.body for answer in waited.answers] == [b"done"]
    assert waited.done


async def test_a_message_that_comes_at_the_end_of_a_pull_is_its_result(
    beta: RuntimeHost, waiting: WaitMethods, monkeypatch: pytest.MonkeyPatch
) -> None:
    pulled = await race_with_timeout(
        beta,
        monkeypatch,
        lambda: waiting.pull(Pull(wait_s=TIMEOUT_S), caller(beta, "lead"), CLIENT),
        lambda: send_task(beta, "lead"),
    )
    assert [message.body for message in pulled.messages] == [b"do it"]
    assert pulled.cursor


async def test_a_task_that_comes_at_the_end_of_a_wake_call_is_its_result(
    beta: RuntimeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    deliverer = HookDeliverer(beta.executor)
    delivered = await race_with_timeout(
        beta,
        monkeypatch,
        lambda: deliverer.take(
            beta.gid("worker"),
            whens=ALL,
            budget=9_000,
            limit=20,
            via="rewake",
            connection=HOOK,
            wait_scope=trio.move_on_after(TIMEOUT_S),
        ),
        lambda: send_task(beta),
    )
    assert len(delivered) == 1
    assert await beta.is_state(delivered[0].msg_id, "worker", "injecting")


async def test_message_after_a_timeout_stays_queued(beta: RuntimeHost, waiting: WaitMethods) -> None:
    lead = caller(beta, "lead")
    assert (await waiting.pull(Pull(wait_s=TIMEOUT_S), lead, CLIENT)).messages == []
    msg_id = await send_task(beta, "lead")
    assert await beta.is_state(msg_id, "lead", "waiting")
    assert [message.msg_id for message in (await waiting.pull(Pull(), lead, CLIENT)).messages] == [msg_id]


async def test_wait_returns_a_reply_that_another_client_took_before_its_commit(beta, waiting, monkeypatch):
    executor = beta.executor
    lead = caller(beta, "lead")
    task = beta.new_id()
    fields = {"sender": lead.gid, "body": b"task", "trace_id": executor.new_trace_id()}
    await executor.request(ask.SendRequested(call=NEW_CALL, to=("human",), msg_ids=(task,), **fields))
    original = executor.gateway.ledger.get((task, beta.gid("human")))
    reply = ask.ReplyRequested(call=NO_CALL, sender=original.gid, original=original, body=b"done", msg_id=beta.new_id())
    await beta.store.probe()
    disk = threading.Event()
    lookup = beta.store.lookup_inbox

    async def lookup_before_commit(keys):
        try:
            return await lookup(keys)
        finally:
            disk.set()

    monkeypatch.setattr(beta.store, "lookup_inbox", lookup_before_commit)
    beta.store._writer.submit(lambda _: disk.wait(20))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(executor.handle, reply, ask.PullRequested(NO_CALL, "other", lead.gid, 1, False))
        await until(lambda: executor.gateway.ledger.get((reply.msg_id, lead.gid)))
        waited = await waiting.wait(Wait([task]), lead, CLIENT)
    assert (waited.done, [each.body for each in waited.stored]) == (True, [b"done"])


async def test_awaited_messages_take_one_read_and_are_only_their_senders(beta, monkeypatch):
    ids = [(await beta.send("lead", b"task %d" % number))[0] for number in range(40)]
    lookup = Lookup(beta.executor)
    mixed = await lookup.many_sent([ids[1], ids[0][-8:], ids[1]], beta.gid("human"))
    assert [row.msg_id for row in mixed] == [ids[1], ids[0], ids[1]]
    with pytest.raises(CallError) as raised:
        await lookup.many_sent(ids, beta.gid("worker"))
    assert raised.value.reason == "not-yours"
    monkeypatch.setattr(beta.store, "find", None)
    assert [row.msg_id for row in await lookup.many_sent(ids, beta.gid("human"))] == ids
