"""The `Case` type and the shared steps of `fleettrio.testing.transport_contract`.

Every case has a timeout, because a transport that is slow with one message delays all others for the same agent. A step
raises `AssertionError` on an unexpected result.
"""

import dataclasses
from collections.abc import Awaitable, Callable

import trio

from fleettrio.testing.agents.room import until
from fleettrio.testing.bench import Agent, Bench, Situation
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text, Transport
from fleettrio.transports.text.frame import FrameInfo, frame

__all__ = ("Case", "deliver", "framed", "is_notice", "refuses", "reserve", "submit", "turns")

BOUND_S = 90.0
"""The timeout for one case."""
BODY = "直して: `core/inbound/inbox.py` 👩🏽\u200d🚀\n  second line\twith a tab and $(touch x)\nSELECT 1;"


@dataclasses.dataclass(frozen=True, slots=True)
class Case:
    """A test of one transport guarantee, which `promise` describes."""

    name: str
    promise: str
    start: Situation
    become: Situation | None
    check: Callable[[Agent, Situation | None], Awaitable[None]]

    def __str__(self) -> str:
        return self.name

    async def run(self, bench: Bench) -> None:
        """Start an agent on `bench` and check the guarantee. Raises `AssertionError` if it does not hold."""
        with trio.move_on_after(BOUND_S) as scope:
            await self.check(await bench.start(self.start), self.become)
        assert not scope.cancelled_caught, f"timed out after {BOUND_S:.0f} s: {self.promise}"


def framed(body: bytes | str = BODY, short_id: str = "9c41d2aa", nonce: str = "5f1c77e2") -> Text:
    """Frame a task from a remote agent, as the daemon does before passing it to a transport."""
    info = FrameInfo(
        sender="lead@alpha",
        is_person=False,
        verified=True,
        kind="SEND",
        intent="directive",
        age_ms=0,
        short_id=short_id,
        nonce=nonce,
        wants_reply=True,
    )
    return frame(info, body)


def is_notice(turn: str, text: Text) -> bool:
    """Return whether `turn` is a one-line pointer to the message rather than its full text."""
    return "\n" not in turn and text.short_id in turn and "fleettrio show" in turn


async def reserve(via: Transport) -> Reserved:
    """Wait until the agent is idle and return a reservation."""
    with trio.move_on_after(BOUND_S / 3):
        while True:
            result = await via.reserve("idle")
            if isinstance(result, Reserved):
                return result
            await trio.sleep(0.02)
    raise AssertionError(f"not ready: {result}")


async def deliver(via: Transport, text: Text) -> Delivery:
    """Wait until the agent is idle and deliver `text`."""
    return await via.deliver(await reserve(via), text)


async def submit(via: Transport, text: Text) -> None:
    """Deliver `text` and assert that the transport saw it start a turn."""
    delivery = await deliver(via, text)
    assert delivery.outcome is DeliveryOutcome.SUBMITTED, delivery


async def turns(agent: Agent, count: int) -> list[str]:
    """Wait for at least `count` turns and return their texts."""
    await until(f"{count} turns", lambda: len(agent.turns()) >= count)
    return agent.turns()


async def refuses(agent: Agent, when: str, state: AgentState | None = None) -> None:
    """Assert that a reservation is refused with a reason and leaves the agent unchanged."""
    via, before = agent.open(), agent.trace()
    result = await via.reserve(when)
    assert isinstance(result, NotReady), f"{when}: {result}"
    assert not result.gone, result
    assert result.why, "the refusal must include a reason for the sender"
    assert state in (None, result.state), result
    assert agent.trace() == before
