"""Exponential backoff between polls."""

import trio
import trio.testing

from fleettrio._util.backoff import Backoff


async def test_delays_double_up_to_the_maximum(autojump_clock: trio.testing.MockClock) -> None:
    backoff, delays_ms = Backoff(0.02, first_s=0.001), list[float]()
    for _ in range(7):
        started = trio.current_time()
        await backoff.pause()
        delays_ms.append(round(1000 * (trio.current_time() - started), 6))
    assert delays_ms == [1, 2, 4, 8, 16, 20, 20]


async def test_first_delay_is_capped_at_the_maximum(autojump_clock: trio.testing.MockClock) -> None:
    backoff, started = Backoff(0.001, first_s=0.005), trio.current_time()
    await backoff.pause()
    assert trio.current_time() - started < 0.0011
