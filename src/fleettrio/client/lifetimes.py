"""Keep a message from expiring while its sender waits for it. Used only if the sender has set no lifetime."""

import math

from fleettrio.schema import Send
from fleettrio.wire.kinds import Kind, default_lifetime_ms, longest_lifetime_ms


def lifetime_for(when: str, wait_s: float) -> float | None:
    """Return the lifetime of a message that is awaited for `wait_s`, or None if every default is long enough.

    It gets the longest, so that the wait can be continued. One that is to be delivered `now` gets only what it needs.
    """
    if wait_s * 1000 <= default_lifetime_ms(Kind.SEND, when):
        return None
    return min(longest_lifetime_ms(Kind.SEND, when) / 1000, wait_s if when == "now" else math.inf)


def outlast(request: Send, wait_s: float, *, in_batch: bool = False) -> None:
    """Set the lifetime of a request. A pool task in a batch may queue behind all the others, whoever waits for it."""
    if request.expires_s is None:
        is_unlimited = in_batch and request.any and request.when != "now"
        request.expires_s = lifetime_for(request.when, math.inf if is_unlimited else wait_s)
