"""A stored tombstone suppresses a message that arrives after a restart."""

from pathlib import Path

from fleettrio.core.model import requests as ask
from fleettrio.ids import MsgId
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import TRACE, agent
from tests.support.runtime_host import RuntimeHost, running, until, until_stored


async def _send(alpha: RuntimeHost, msg_id: MsgId, supersedes: MsgId | None = None) -> None:
    call = alpha.executor.calls.new()
    await alpha.executor.handle(
        ask.SendRequested(
            call=call,
            sender=alpha.gid("human"),
            to=("worker@beta",),
            body=b"run the tests",
            msg_ids=(msg_id,),
            trace_id=TRACE,
            supersedes=supersedes,
        )
    )
    await alpha.executor.calls.result(call)


async def test_message_superseded_before_arrival_is_reported_and_never_typed(
    tmp_path: Path, memory: MemoryBroker
) -> None:
    worker = [agent("worker", "beta")]
    async with running("alpha", tmp_path, memory) as alpha:
        older, newer = alpha.new_id(), alpha.new_id()
        async with running("beta", tmp_path, memory, worker) as beta:
            await until(lambda: alpha.gateway.roster.remote_entities, "the worker's name")
            await _send(alpha, newer, supersedes=older)
            await until_stored(lambda: beta.is_state(newer, "worker", "injected"), "the newer one")
            await until_stored(lambda: beta.is_state(older, "worker", "superseded"), "the tombstone")
        async with running("beta", tmp_path, memory, worker) as beta:
            gid = beta.gid("worker")
            await _send(alpha, older)
            await until_stored(lambda: alpha.is_sent_state(older, gid, "superseded"), "the receipt for the older one")
            (row,) = await beta.store.lookup_inbox([(older, gid)])
            sent = await alpha.store.sent(older, gid)
            assert row is not None
            assert sent is not None
            assert row.leaf == sent.leaf
            assert await beta.store.message(older, gid) is None
            assert beta.panes[gid].texts == []
