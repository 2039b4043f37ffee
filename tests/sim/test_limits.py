"""The cases in docs/guarantees.md that make an outcome false or repeat a message. Each still keeps tier A."""

from tests.sim.pair import AGENT, CLIENT, run_script
from tests.sim.tasks.losses import disconnect, restore_store
from tests.sim.tiers import Tier


def limit(script):
    def test():
        assert run_script(script, Tier.A).violations == []

    return test


@limit
async def test_a_replay_revises_the_failure_of_a_message_that_a_rebuild_lost(pair):
    disconnect(pair.beta)
    await pair.send(CLIENT, wait_s=40)
    disconnect(pair.alpha)
    await pair.wait(1)
    pair.world.broker.rebuild()
    for host in pair.world.hosts:
        host.is_partitioned = False
    await pair.wait(60)
    assert (pair.status, pair.deliveries) == (("failed", "broker-rebuilt"), 0)
    await pair.replay()
    assert (pair.status, pair.deliveries) == (("drained", ""), 1)


@limit
async def test_a_copy_of_the_machine_injects_a_replayed_message_again(pair):
    clone = pair.beta.clone()
    await pair.send(AGENT)
    pair.beta.is_off = True
    pair.beta.process.die()
    await clone.start()
    await pair.replay()
    assert pair.deliveries == 2


@limit
async def test_a_store_restored_under_a_slow_clock_injects_a_replayed_message_again(pair):
    copy = pair.back_up()
    await pair.wait(20)
    await pair.send(AGENT, wait_s=5)
    pair.beta.clock.set_skew(-12_000)
    restore_store(pair.beta, copy)
    await pair.replay()
    assert pair.deliveries == 2


@limit
async def test_a_restored_store_offers_a_cancelled_message_as_a_repeat(pair):
    await pair.wait(30)  # from now on the client polls rarely
    await pair.send(CLIENT, wait_s=0.2)
    copy = pair.back_up()
    await pair.cancel()
    assert (pair.status, pair.deliveries) == (("recalled", ""), 0)
    restore_store(pair.beta, copy)
    await pair.wait(30)
    assert pair.status == ("recalled", "")
    assert [pull.is_repeat for pull in pair.world.history.pulls] == [True]
