"""The real publisher, consumer and store with sealed messages."""

import trio

from fleettrio.core.model import requests as ask
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import TRACE, seed_of
from tests.support.runtime_host import two_hosts, until_stored


async def test_undecryptable_message_fails_and_its_retry_and_the_next_one_arrive(tmp_path):
    async with two_hosts(tmp_path, MemoryBroker()) as (alpha, beta):
        worker = beta.gid("worker")
        beta.verifier.opener.set_seeds([])
        first, accepted = await alpha.send("worker@beta", b"first")
        assert accepted.rows[0].is_encrypted
        await until_stored(lambda: alpha.is_sent_state(first, worker, "failed"))
        failed = await alpha.store.sent(first, worker)
        assert (failed.reason, failed.is_encrypted) == ("refused: undecryptable at beta", True)
        beta.verifier.opener.set_seeds([seed_of("beta")])
        second, _ = await alpha.send("worker@beta", b"second")
        await alpha.executor.handle(ask.RetryRequested(alpha.executor.calls.new(), failed, b"first"))
        await until_stored(lambda: alpha.is_sent_state(first, worker, "injected"))
        assert await beta.is_state(second, "worker", "injected")
        retried = await alpha.store.sent(first, worker)
        assert retried.leaf == failed.leaf != retried.wire_leaf != failed.wire_leaf


async def test_limit_on_bodies_applies_to_the_decrypted_text(tmp_path):
    async with two_hosts(tmp_path, MemoryBroker()) as (alpha, beta):
        worker, limit = beta.gid("worker"), beta.session.body_limit
        alpha.gateway.components.outbound.recipients._body_limit = 2 * limit
        over, _ = await alpha.send("worker@beta", b"x" * (limit + 1))
        within, _ = await alpha.send("worker@beta", b"x" * limit)
        await until_stored(lambda: alpha.is_sent_state(within, worker, "injected"))
        assert (await alpha.store.sent(over, worker)).reason == "refused: malformed at beta"


async def test_other_tasks_run_while_a_batch_of_large_messages_is_sealed(tmp_path, monkeypatch):
    async with two_hosts(tmp_path, MemoryBroker()) as (alpha, _):
        seal, turns, sealed_in = alpha.signer.sealer.seal, [], []

        async def count_turns():
            while len(sealed_in) < 8:
                turns.append(None)
                await trio.lowlevel.checkpoint()

        monkeypatch.setattr(alpha.signer.sealer, "seal", lambda *args: sealed_in.append(len(turns)) or seal(*args))
        request = ask.SendRequested(
            call=alpha.executor.calls.new(),
            sender=alpha.gid("human"),
            to=("worker@beta",) * 8,
            body=b"x" * 2**18,
            msg_ids=tuple(alpha.new_id() for _ in range(8)),
            trace_id=TRACE,
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(count_turns)
            await alpha.executor.handle(request)
        assert len(set(sealed_in)) > 1
