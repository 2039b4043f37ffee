"""The cases in docs/guarantees.md that make an outcome false or repeat a message. Each still keeps tier A."""

import pytest

from fleettrio.core.model.events import ClockAccepted
from tests.sim.pair import AGENT, CLIENT, run_script
from tests.sim.tasks.losses import restore_store, resume_host
from tests.sim.tiers import Tier


def limit(script):
    def test():
        assert run_script(script, Tier.A).violations == []

    return test


@limit
async def test_a_copy_of_the_machine_injects_a_replayed_message_again(pair):
    clone = pair.beta.clone()
    await pair.send(AGENT)
    pair.beta.is_off = True
    pair.beta.process.die()
    await clone.start()
    await pair.replay()
    assert pair.deliveries == 2


@pytest.mark.parametrize(
    ("at_delivery", "at_restore", "at_replay"),
    [(0, -12_000, -12_000), (-12_000, -12_000, 0), (0, -3_600_000, 0)],
    ids=["set back", "corrected afterwards", "far behind at boot"],
)
def test_a_store_restored_under_a_slow_clock_injects_nothing_twice(at_delivery, at_restore, at_replay):
    async def script(pair):
        pair.beta.clock.set_skew(at_delivery)
        copy = pair.back_up()
        await pair.wait(20)
        await pair.send(AGENT, wait_s=5)
        assert pair.deliveries == 1
        pair.beta.clock.set_skew(at_restore)
        pair.beta.restore(copy)
        pair.beta.clock.set_skew(at_replay)
        await pair.replay()
        assert pair.deliveries == 1
        await pair.send(AGENT, wait_s=60)
        assert pair.deliveries == 1

    assert run_script(script, Tier.A).violations == []


@limit
async def test_a_clock_that_was_far_ahead_blocks_a_restored_store_only_until_it_is_accepted(pair):
    copy = pair.back_up()
    for host in pair.world.hosts:
        host.clock.set_skew(365 * 86_400_000)
    await pair.wait(20)
    await pair.send(AGENT)
    for host in pair.world.hosts:
        host.clock.set_skew(0)
    pair.beta.restore(copy)
    await pair.wait(20)
    assert pair.beta.process.executor.gateway.clock_guard.is_clock_behind(pair.beta.clock.now())
    for host in pair.world.hosts:
        await pair.handle(host, ClockAccepted())
    await pair.wait(60)
    await pair.send(AGENT, wait_s=60)
    assert pair.deliveries == 1
    pair.beta.restore(pair.back_up())
    await pair.wait(20)
    await pair.send(AGENT, wait_s=60)
    assert pair.deliveries == 1


@limit
async def test_a_restored_store_holds_a_cancelled_message_and_its_release_corrects_the_state(pair):
    await pair.wait(30)  # from now on the client polls rarely
    await pair.send(CLIENT, wait_s=0.2)
    copy = pair.back_up()
    await pair.cancel()
    assert (pair.status, pair.deliveries) == (("recalled", ""), 0)
    restore_store(pair.beta, copy)
    await pair.wait(30)
    assert (pair.status, pair.deliveries) == (("recalled", ""), 0)
    await resume_host(pair.beta)
    await pair.wait(30)
    assert pair.status == ("drained", "")
    assert [pull.is_repeat for pull in pair.world.history.pulls] == [True]
