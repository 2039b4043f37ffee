"""The fallback chain: the first available transport delivers, and any transport can veto a delivery."""

import dataclasses

import pytest

from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text
from fleettrio.transports.fallback import FallbackTransport

TEXT = Text("a framed text", "a notice", "9c41d2aa", "5f1c77e2")
IDLE = Reserved("1", AgentState.IDLE)
ABSENT = NotReady(AgentState.GONE, "no server answers", gone=True)


@dataclasses.dataclass
class FakeTransport:
    """A transport that returns preset results and records its deliveries."""

    name: str
    readiness: Reserved | NotReady = IDLE
    outcome: DeliveryOutcome = DeliveryOutcome.SUBMITTED
    wakes: bool = True
    closed: bool = False
    delivered: list[str] = dataclasses.field(default_factory=list)

    async def state(self) -> AgentState:
        return self.readiness.state

    async def reserve(self, when: str) -> Reserved | NotReady:
        return self.readiness

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        self.delivered.append(reserved.generation)
        return Delivery(self.outcome)

    async def close(self) -> None:
        self.closed = True


async def test_first_transport_delivers_and_is_named_in_the_result() -> None:
    http, tmux = FakeTransport("http", Reserved("session:7", AgentState.IDLE)), FakeTransport("tmux")
    chain = FallbackTransport([http, tmux])
    reserved = await chain.reserve("idle")
    assert isinstance(reserved, Reserved)
    result = await chain.deliver(reserved, TEXT)
    assert (result.outcome, result.via) == (DeliveryOutcome.SUBMITTED, "http")
    assert (http.delivered, tmux.delivered) == (["session:7"], [])


async def test_unavailable_transport_is_skipped() -> None:
    http, tmux = FakeTransport("http", ABSENT), FakeTransport("tmux", Reserved("%3/7", AgentState.IDLE))
    chain = FallbackTransport([http, tmux])
    reserved = await chain.reserve("idle")
    assert isinstance(reserved, Reserved)
    assert (await chain.deliver(reserved, TEXT)).via == "tmux"
    assert (http.delivered, tmux.delivered) == ([], ["%3/7"])


@pytest.mark.parametrize("state", [AgentState.WORKING, AgentState.BLOCKED, AgentState.IDLE, AgentState.UNKNOWN])
@pytest.mark.parametrize("index", [0, 1])
async def test_chain_is_not_ready_if_any_transport_is_not_ready(index: int, state: AgentState) -> None:
    transports = [FakeTransport("http"), FakeTransport("tmux")]
    transports[index].readiness = not_ready = NotReady(state, "a draft, a dialog or a turn")
    assert await FallbackTransport(transports).reserve("idle") == not_ready


async def test_dialog_seen_by_any_transport_blocks_the_agent() -> None:
    transports = [FakeTransport("http"), FakeTransport("tmux", NotReady(AgentState.BLOCKED, "a dialog"))]
    assert await FallbackTransport(transports).state() is AgentState.BLOCKED


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ((AgentState.GONE, AgentState.IDLE), AgentState.IDLE),
        ((AgentState.UNKNOWN, AgentState.WORKING), AgentState.WORKING),
        ((AgentState.WORKING, AgentState.IDLE), AgentState.WORKING),
        ((AgentState.GONE, AgentState.UNKNOWN), AgentState.UNKNOWN),
        ((AgentState.GONE, AgentState.GONE), AgentState.GONE),
    ],
)
async def test_first_definite_state_wins(states: tuple[AgentState, AgentState], expected: AgentState) -> None:
    transports = [
        FakeTransport(name, NotReady(state, "why")) for name, state in zip(("http", "tmux"), states, strict=True)
    ]
    assert await FallbackTransport(transports).state() is expected


async def test_agent_is_gone_when_all_transports_are_gone() -> None:
    answer = await FallbackTransport([FakeTransport("http", ABSENT), FakeTransport("tmux", ABSENT)]).reserve("idle")
    assert answer == ABSENT


async def test_unwritten_delivery_does_not_fall_through() -> None:
    http, tmux = FakeTransport("http", outcome=DeliveryOutcome.NOTHING_WRITTEN), FakeTransport("tmux")
    chain = FallbackTransport([http, tmux])
    reserved = await chain.reserve("idle")
    assert isinstance(reserved, Reserved)
    assert (await chain.deliver(reserved, TEXT)).outcome is DeliveryOutcome.NOTHING_WRITTEN
    assert tmux.delivered == []


async def test_reservation_of_a_removed_transport_writes_nothing() -> None:
    result = await FallbackTransport([FakeTransport("tmux")]).deliver(Reserved("http:7", AgentState.IDLE), TEXT)
    assert result.outcome is DeliveryOutcome.NOTHING_WRITTEN


async def test_chain_wakes_if_any_transport_does_and_closes_all() -> None:
    transports = [FakeTransport("http", wakes=False), FakeTransport("tmux")]
    chain = FallbackTransport(transports)
    assert (chain.name, chain.wakes) == ("http, tmux", True)
    assert not FallbackTransport(transports[:1]).wakes
    await chain.close()
    assert [transport.closed for transport in transports] == [True, True]
