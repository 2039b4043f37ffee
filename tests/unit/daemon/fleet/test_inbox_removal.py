"""Removing an inbox loses nothing: senders are notified, and messages left on the broker are dead-lettered."""

from pathlib import Path

import pytest

from fleettrio.core.model.requests import DetachRequested
from fleettrio.core.model.settings import InboxLimits
from fleettrio.core.model.topology import InboxQueue, inbox_queue
from fleettrio.ids import HostId
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.runtime_host import RuntimeHost, running, until, until_stored


async def forget(host: RuntimeHost, name: str) -> None:
    call = host.executor.calls.new()
    await host.executor.handle(DetachRequested(call, host.gid(name), forget=True))


@pytest.mark.parametrize("limit", [2, 1000])
async def test_senders_are_notified_when_the_recipient_is_removed(
    tmp_path: Path, memory: MemoryBroker, limit: int
) -> None:
    """With the small limit, backpressure has paused the consumer. The broker's backlog must still be refused."""
    beta_side = running("beta", tmp_path, memory, [agent("worker", "beta")], limits=InboxLimits(messages=limit))
    async with running("alpha", tmp_path, memory) as alpha, beta_side as beta:
        await until(lambda: beta.gid("worker") in alpha.gateway.roster.remote_entities, "the worker in alpha's roster")
        gid = beta.gid("worker")
        beta.panes[gid].not_ready = "it is at a dialog"
        sent = [(await alpha.send("worker@beta", b"%d" % number))[0] for number in range(6)]
        queue = inbox_queue(HostId("beta"), InboxQueue(gid))[0].name
        await until(lambda: beta.gateway.ledger.queue(gid).count >= min(limit, 6), "the local queue")
        await forget(beta, "worker")
        for msg_id in sent:
            await until_stored(lambda m=msg_id: alpha.is_sent_state(m, gid, "failed"), "the receipt")  # type: ignore[misc]
        await until(lambda: queue not in memory.model.queues, "the queue's deletion")
        rows = [await alpha.store.sent(msg_id, gid) for msg_id in sent]
        assert {row.reason for row in rows if row} <= {"recipient-gone", "refused: recipient-gone at beta"}
        assert len(memory.dead) == sum(row.reason.startswith("refused") for row in rows if row)
