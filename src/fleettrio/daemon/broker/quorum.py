"""Exclusive consumers and conditional deletion for quorum queues, which support neither.

Both rest on the counts that a passive declare returns. For a queue with a single active consumer, these behave as
follows:

- A consumer that is on standby, or whose node is down, is not counted.
- A consumer that has stopped is counted until the queue has applied all its acks, rejects and requeues.
- While the queue elects a leader, both counts are zero, whatever it holds.

The functions also work on classic queues, which a fleet may have alongside.
"""

import trio

from fleettrio.daemon.broker.connection import Link
from fleettrio.daemon.broker.declare import QueueCounts, TopologyChannel, close_channel, translate_refusal
from fleettrio.daemon.broker.port import ConsumerLocked, RawDelivery

_RECOUNT_DELAYS_S = (0.0, 0.02, 0.1, 0.4)
"""The waits before each count, which give a consumer that has just stopped time to disappear."""
_OWN_DELAYS_S = (*_RECOUNT_DELAYS_S, 0.5, 1.0, 2.0, 2.0, 4.0)
"""The same if that consumer was the caller's. It disappears only once the broker has written to its disk."""


async def require_unused(setup: TopologyChannel, queue: str, *, was_released: bool) -> QueueCounts | None:
    """Return the counts of a queue that has no consumer, or raise `ConsumerLocked`.

    This only detects a rival. If two consumers pass the check together, the broker still delivers to just one.
    """
    for delay_s in _OWN_DELAYS_S if was_released else _RECOUNT_DELAYS_S:
        await trio.sleep(delay_s)
        counts = await setup.counts(queue)
        if counts is None or not counts.consumers:
            return counts
    raise ConsumerLocked(f"queue {queue} already has a consumer", queue=queue, in_use=True)


async def is_empty(link: Link, setup: TopologyChannel, queue: str, *, was_released: bool) -> bool:
    """Return whether a queue certainly holds no message, whether ready or unacknowledged.

    A count of zero is believed only if it includes a temporary consumer, which proves that a leader has answered.
    """
    what = f"consumer of {queue}"
    delivered: list[RawDelivery] = []
    channel = None
    try:
        counts = await require_unused(setup, queue, was_released=was_released)
        if counts is None or counts.ready:
            return counts is None
        channel = await link.open_channel()
        with translate_refusal(what, queue):
            tag = await channel.consume(queue, prefetch=1, exclusive=False, deliver=delivered.extend)
            witnessed = await setup.counts(queue)
            await channel.call(what, "basic_cancel", consumer_tag=tag)
        after = await require_unused(setup, queue, was_released=not delivered)
    except ConsumerLocked as locked:
        if not locked.in_use:
            raise
        return False
    finally:
        await close_channel(channel, what)
    return witnessed == QueueCounts(0, 1) and after == QueueCounts(0, 0) and not delivered
