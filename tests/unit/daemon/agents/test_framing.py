"""The frames of the results that wake a model."""

import re

import pytest
import trio

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.daemon.agents.deliver import run_deliver
from fleettrio.ids import short_id
from fleettrio.transports.nonces import short_ids_in
from tests.support.core.builders import agent
from tests.support.runtime_host import Pane, running, until, until_stored


@pytest.mark.parametrize("in_task", [False, True])
async def test_results_name_their_requests_and_their_task(tmp_path, memory, snapshot, in_task):
    boss, pane, names = agent("boss", "beta", harness="claude"), Pane(), {}
    entities = [boss, agent("helper", "beta", takes="pull")]
    async with (
        running("beta", tmp_path, memory, entities, connected=False, deliver=False) as beta,
        trio.open_nursery() as nursery,
    ):
        handle, calls = beta.executor.handle, beta.executor.calls

        async def end_turn():
            await until(lambda: not beta.gateway.being_injected(boss.gid))
            pane.not_ready = "the test holds it"
            await handle(ev.TurnEnded(boss.gid, b"Waiting.", "done", (beta.new_id(),)))

        async def next_turn():
            count, pane.not_ready = len(pane.texts), ""
            await handle(ev.AgentSeen(boss.gid, "working", True), ev.AgentSeen(boss.gid, "idle", True))
            await until(lambda: len(pane.texts) > count)
            await end_turn()
            return pane.texts[-1]

        async def reply(request):
            original, msg_id = beta.gateway.ledger.rows[request, beta.gid("helper")], beta.new_id()
            await handle(
                ask.ReplyRequested(call=calls.new(), sender=original.gid, original=original, body=b"42", msg_id=msg_id)
            )

        await nursery.start(run_deliver, boss, pane, beta.executor)
        if in_task:
            task, _ = await beta.send("boss")
            await until_stored(lambda: beta.is_state(task, "boss", "injected"))
            names[short_id(task)] = "TASK"
        requests = [(await beta.send("helper", b"question %d" % n, "boss", is_call=True))[0] for n in range(3)]
        names |= {short_id(request): f"REQUEST{number}" for number, request in enumerate(requests)}
        await end_turn()
        await reply(requests[0])
        first = await next_turn()
        await reply(requests[1])
        await handle(ask.DetachRequested(calls.new(), beta.gid("helper"), forget=True))
        beta.gateway.outbox.forget((requests[1], beta.gid("helper")))  # as after a restart
        second = await next_turn()
        nursery.cancel_scope.cancel()
    assert (len(first.ids), len(second.ids)) == (1, 2)
    assert short_ids_in(second.framed) == set(map(short_id, second.ids))
    assert all(short_id(msg_id) in second.notice for msg_id in second.ids)
    text = re.sub(
        r"\b[0-9a-f]{8}\b", lambda found: names.get(found[0], "ID"), f"{first.framed}\n---\n{second.framed}\n"
    )
    snapshot("results_of_a_task" if in_task else "results", re.sub(r"\d+ s old", "just now", text))
