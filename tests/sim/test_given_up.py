"""A message that the broker has lost fails only once its recipient's host has blocked it."""

import functools
from unittest import mock

import pytest

from tests.sim.given_up import report, run_given_up
from tests.sim.pair import CLIENT, Pair, run_script
from tests.sim.tasks.losses import disconnect
from tests.sim.tiers import Tier
from tests.support.core.builders import fleet_of

OUTCOMES = {
    "expired": ("expired", "expired"),
    "maxlen": ("failed", "overflow"),
    "delivery_limit": ("failed", "delivery-limit"),
}


def check(script):
    assert run_script(script, Tier.A).violations == []


async def give_up(pair, cause):
    """Let the broker drop the message, and alpha report that."""
    gid = pair.message.to.gid
    for queue in pair.world.broker.queues.values():
        while gid in queue.name and queue.take(pair.world.broker.now):
            pass
    await pair.alpha.apply(fleet_of(("alpha", "beta"), reporters=("alpha",), rev=2))
    await report(pair.alpha, pair._published[0], gid, cause)
    await pair.wait(5)


async def reconnect(pair):
    for host in pair.world.hosts:
        host.is_partitioned = False
    await pair.wait(60)


async def send_again(pair):
    pair._sender.retry_soon(pair.message)


async def restart(pair):
    pair.beta.process.die()
    await pair.wait(20)


@pytest.mark.parametrize("cause", OUTCOMES)
def test_a_message_that_its_host_stored_without_acknowledging_it_never_fails(cause):
    async def script(pair):
        await pair.wait(30)  # from now on the client polls rarely
        with mock.patch.object(pair.world.history, "record_arrival", side_effect=lambda *_: disconnect(pair.beta)):
            await pair.send(CLIENT, wait_s=1)
        assert any(queue.ready for name, queue in pair.world.broker.queues.items() if pair.message.to.gid in name)
        await give_up(pair, cause)
        await pair.wait(60)
        assert (pair.status, pair.deliveries) == (("unknown", OUTCOMES[cause][1]), 1)
        await reconnect(pair)
        assert (pair.status, pair.deliveries) == (("drained", ""), 1)

    check(script)


async def lose_to_a_rebuild(pair):
    disconnect(pair.alpha)
    await pair.wait(1)
    pair.world.broker.rebuild()
    return "failed", "broker-rebuilt"


@pytest.mark.parametrize("cause", [*OUTCOMES, "rebuild"])
def test_a_lost_message_that_has_failed_is_delivered_only_if_it_is_retried(cause):
    async def script(retry, pair):
        disconnect(pair.beta)
        await pair.send(CLIENT, wait_s=40)
        outcome = await lose_to_a_rebuild(pair) if cause == "rebuild" else await give_up(pair, cause) or OUTCOMES[cause]
        await reconnect(pair)
        assert pair.status == outcome
        await restart(pair)
        await pair.replay()
        assert (pair.status, pair.deliveries) == (outcome, 0)
        await retry(pair)
        await pair.wait(60)
        assert (pair.status, pair.deliveries) == (("drained", ""), 1)

    for retry in (send_again, Pair.retry_dead_letter):
        check(functools.partial(script, retry))


def test_no_failed_message_is_delivered_while_the_broker_gives_up_at_random():
    runs = [run_given_up(seed) for seed in range(5)]
    assert [run for run in runs if run.violations] == []
    assert any(run.fault_counts["blocked"] for run in runs)
