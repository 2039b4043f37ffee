"""State table for a peer: beta as seen from alpha."""

import dataclasses
from collections.abc import Callable

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import Host, pair
from tests.unit.core.tables.walk import Table

HEARTBEAT_S = 5
DAY_S = 86_400.0


@dataclasses.dataclass(slots=True)
class _Case:
    alpha: Host
    beta: Host
    older: Parsed
    """A heartbeat that alpha has already received."""


def _describe(case: _Case) -> str:
    peer = case.alpha.peers.get(case.beta.name)
    if peer is None:
        return "not in roster"
    if peer.has_left:
        return "left"
    return "unknown" if case.alpha.gateway.roster.is_offline(case.beta.name, case.alpha.clock.now.wall) else "up"


def _presence_after(beta: Host, event: ev.Event) -> Parsed:
    beta.run(event)
    (presence,) = [
        p for p in beta.pop_publishes() if p.envelope.kind == Kind.PRESENCE and p.envelope.to.endswith("_gateway")
    ]
    return beta.signed(presence)


def _after(*steps: Callable[[_Case], object]) -> Callable[[], _Case]:
    def reach() -> _Case:
        _, alpha, beta = pair()
        beta.clock.advance(HEARTBEAT_S)
        older = _presence_after(beta, ev.HeartbeatDue())
        alpha.receive(older)
        case = _Case(alpha, beta, older)
        for step in steps:
            step(case)
        return case

    return reach


def _heartbeat(case: _Case) -> None:
    """Restart beta and deliver a new heartbeat from it."""
    case.beta.clock.advance(1)
    case.beta.start()
    case.beta.run(ev.SessionOpened(1))
    case.beta.pop_publishes()
    case.alpha.receive(_presence_after(case.beta, ev.HeartbeatDue()))


def _replayed(case: _Case) -> None:
    case.alpha.receive(case.older)


def _leaves(case: _Case) -> None:
    _heartbeat(case)
    case.alpha.receive(_presence_after(case.beta, ev.Leaving()))


def _silent(case: _Case) -> None:
    case.alpha.wait(3 * HEARTBEAT_S + 1)


def _month(case: _Case) -> None:
    case.alpha.wait(31 * DAY_S + 60)


def _forgotten(case: _Case) -> None:
    case.alpha.run(ask.ForgetRequested(case.alpha.call(), case.beta.name))


def _restarted(case: _Case) -> None:
    case.alpha.start()


PEER = Table(
    "peer",
    states={
        "up": [_after()],
        "unknown": [_after(_silent)],
        "left": [_after(_leaves)],
        "not in roster": [_after(_forgotten)],
    },
    events={
        "new heartbeat": _heartbeat,
        "replayed heartbeat": _replayed,
        "shutdown announcement": _leaves,
        "three missed heartbeats": _silent,
        "no heartbeat for 31 days": _month,
        "`host forget`": _forgotten,
        "local daemon restarts": _restarted,
    },
    describe=_describe,
)
