"""Hook delivery with a real store: messages are marked on disk first, then framed and truncated to fit."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio
import trio.testing

from fleettrio.core.model.requests import AttachRequested
from fleettrio.daemon.hooks.delivery import FramedMessage, HookDeliverer
from fleettrio.daemon.methods.messages.wait import WaitMethods
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.turns.end import end_turn
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.messages import Viewer
from fleettrio.ids import MsgId
from fleettrio.schema import Confirm, Pull
from fleettrio.transports.text.frame import unframe
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.core.hook_delivery import ALL
from tests.support.runtime_host import RuntimeHost, running

HOOK = Connection(pid=1, uid=1)


@pytest.fixture
async def beta(tmp_path: Path) -> AsyncIterator[RuntimeHost]:
    """A host whose agent receives messages only through hooks and polls."""
    worker = agent("worker", "beta")
    async with running("beta", tmp_path, MemoryBroker(), [worker], connected=False, deliver=False) as shell:
        yield shell


async def take(beta: RuntimeHost, *, room: int = 9_000, via: str = "hook", wait_s: float = 0) -> list[FramedMessage]:
    return await HookDeliverer(beta.executor).take(
        beta.gid("worker"),
        whens=ALL,
        budget=room,
        limit=20,
        via=via,
        connection=HOOK,
        wait_scope=trio.move_on_after(wait_s) if wait_s else None,
    )


async def send_task(beta: RuntimeHost, body: bytes = b"do it", **fields) -> MsgId:
    msg_id, _ = await beta.send("worker", body, **fields)
    return msg_id


async def test_hook_gets_a_framed_message_that_is_marked_on_disk(beta: RuntimeHost) -> None:
    msg_id = await send_task(beta)
    (delivered,) = await take(beta)
    assert await beta.is_state(msg_id, "worker", "injecting")
    assert (delivered.msg_id, unframe(delivered.text.framed)) == (msg_id, "do it")
    assert f"[fleettrio {delivered.nonce}] message {delivered.short} from human@beta" in delivered.text.framed
    assert await take(beta) == []


async def test_only_the_right_nonce_from_the_recipient_confirms_delivery(beta: RuntimeHost) -> None:
    msg_id = await send_task(beta)
    (delivered,) = await take(beta)
    deliverer = HookDeliverer(beta.executor)
    await deliverer.confirm(beta.gid("worker"), nonces=["00000000"])
    await deliverer.confirm(beta.gid("human"), nonces=[delivered.nonce])
    assert await beta.is_state(msg_id, "worker", "injecting")
    await deliverer.confirm(beta.gid("worker"), nonces=[delivered.nonce])
    assert await beta.is_state(msg_id, "worker", "injected")


async def test_messages_share_the_budget_and_none_is_lost(beta: RuntimeHost) -> None:
    ids = [await send_task(beta, b"\n".join([b"%d" % n] * 500), wants_reply=False) for n in range(5)]
    delivered = await take(beta)
    assert [one.msg_id for one in delivered] == ids
    assert len("\n\n".join(one.text.framed for one in delivered)) <= 9_000
    assert all(f"end of {one.short}" in one.text.framed for one in delivered)


async def test_oversized_message_is_truncated(beta: RuntimeHost) -> None:
    msg_id = await send_task(beta, b"x" * 200_000)
    (delivered,) = await take(beta)
    assert len(delivered.text.framed) <= 9_000
    assert f"fleettrio show {delivered.short} --framed" in delivered.text.framed
    stored = await beta.store.message(msg_id, beta.gid("worker"))
    assert stored is not None
    assert len(stored.body) == 200_000


async def test_waiting_call_receives_a_new_message(beta: RuntimeHost) -> None:
    taken: list[FramedMessage] = []

    async def wait() -> None:
        taken.extend(await take(beta, via="rewake", wait_s=10))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        msg_id = await send_task(beta)
    assert [one.msg_id for one in taken] == [msg_id]


async def test_cancelled_call_consumes_no_message(beta: RuntimeHost) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: take(beta, via="rewake", wait_s=10))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    msg_id = await send_task(beta)
    assert [one.msg_id for one in await take(beta)] == [msg_id]


async def test_disconnect_after_marking_leaves_the_message_unconfirmed(
    beta: RuntimeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    msg_id = await send_task(beta)

    async def stuck(_: object) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(beta.store, "lookup_inbox", stuck)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(take, beta)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    monkeypatch.undo()
    assert await beta.is_state(msg_id, "worker", "unconfirmed")
    assert await take(beta) == []


async def test_push_agent_can_pull_and_confirm(beta: RuntimeHost) -> None:
    lookup = Lookup(beta.executor)
    waiting = WaitMethods(beta.executor, lookup, Viewer(beta.executor, lookup))
    worker = Caller(beta.gid("worker"), "worker")
    msg_id = await send_task(beta)
    pulled = await waiting.pull(Pull(), worker, HOOK)
    assert [(one.msg_id, one.body) for one in pulled.messages] == [(msg_id, b"do it")]
    assert await beta.is_state(msg_id, "worker", "injecting")
    await waiting.confirm(Confirm(pulled.cursor), worker, HOOK)
    assert await beta.is_state(msg_id, "worker", "injected")


async def test_unacknowledged_poll_is_unconfirmed_and_not_redelivered(beta: RuntimeHost) -> None:
    lookup = Lookup(beta.executor)
    waiting = WaitMethods(beta.executor, lookup, Viewer(beta.executor, lookup))
    worker = Caller(beta.gid("worker"), "worker")
    msg_id = await send_task(beta)
    await waiting.pull(Pull(), worker, HOOK)
    await waiting.on_disconnect(HOOK)
    assert await beta.is_state(msg_id, "worker", "unconfirmed")
    assert (await waiting.pull(Pull(), worker, Connection(pid=2, uid=1))).messages == []


async def test_final_output_answers_every_message_of_the_turn(beta: RuntimeHost) -> None:
    deliverer, gid = HookDeliverer(beta.executor), beta.gid("worker")
    ids = [await send_task(beta, when="now") for _ in range(3)]
    await deliverer.confirm(gid, nonces=[one.nonce for one in await take(beta)])
    await end_turn(gid, b"all is well", "done", beta.executor)
    rows = await beta.store.lookup_inbox([(msg_id, gid) for msg_id in ids])
    assert [row.answer for row in rows if row] == ["auto"] * 3


async def test_agent_is_reminded_once_of_an_unanswered_message(beta: RuntimeHost) -> None:
    deliverer, gid = HookDeliverer(beta.executor), beta.gid("worker")
    await beta.executor.handle(AttachRequested(beta.executor.calls.new(), agent("worker", "beta", reply="nag")))
    await send_task(beta)
    (delivered,) = await take(beta)
    await deliverer.confirm(gid, nonces=[delivered.nonce])
    text = await deliverer.reply_reminder(gid)
    assert "human@beta" in text
    assert f"fleettrio reply {delivered.short}" in text
    assert await deliverer.reply_reminder(gid) == ""
