"""State tables for a message on its recipient's host, under push, hook and pull delivery."""

import dataclasses
import functools
from collections.abc import Callable

from fleettrio.core.inbound.hook_delivery import CONFIRM_TIMEOUT_S
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.requests import DetachRequested
from fleettrio.core.model.rows import InboxState
from fleettrio.ids import MsgId
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import Host, World, fleet_of, pair
from tests.support.core.hook_delivery import HookClient
from tests.support.core.messages import signed_query
from tests.unit.core.tables.walk import Table

MINUTE = 60.0
LIFETIME_MS = 600_000
LEASE_S = 121.0


@dataclasses.dataclass(slots=True)
class _Case:
    world: World
    sender: Host
    host: Host
    name: str
    msg_id: MsgId
    parsed: Parsed
    cursor: int = 0

    @property
    def state(self) -> InboxState | None:
        row = self.host.ledger.get((self.msg_id, self.host.gid(self.name)))
        return row.state if row else None


def _describe(case: _Case) -> str:
    row = case.host.ledger.get((case.msg_id, case.host.gid(case.name)))
    if row is None:
        return "none"
    reason = f"({row.reason})" if row.reason else ""
    answer = f", {row.answer}" if row.answer else ""
    return f"{row.state}{reason}" + (", repeat" if row.repeat and row.state.is_open else "") + answer


# --- reaching a state


def _none(*, push: bool) -> _Case:
    world, alpha, beta = pair()
    sender, host, name = (alpha, beta, "worker") if push else (beta, alpha, "lead")
    msg_id = sender.send(f"{name}@{host.name}", expires_in_ms=LIFETIME_MS)
    (publish,) = sender.pop_publishes()
    sender.write_publish(publish)
    sender.settle_publish(publish)
    return _Case(world, sender, host, name, msg_id, sender.signed(publish))


def _reached(*steps: Callable[[_Case], object], push: bool) -> _Case:
    """Run the steps on a new case, delivering all receipts after each one."""
    case = _none(push=push)
    for step in steps:
        step(case)
        case.world.settle()
    return case


# --- events


def _arrives(case: _Case) -> None:
    case.host.receive(case.parsed)


def _ready(case: _Case) -> None:
    case.host.ready(case.msg_id, case.name)


def _written(outcome: str, case: _Case) -> None:
    case.host.finish_write(case.msg_id, case.name, outcome)


def _hook_fetches(case: _Case) -> None:
    HookClient(case.host, case.name).hook()


def _observed(case: _Case) -> None:
    HookClient(case.host, case.name).confirm(case.msg_id)


def _not_observed(case: _Case) -> None:
    case.host.wait(CONFIRM_TIMEOUT_S + 1)


def _answers(case: _Case) -> None:
    case.host.reply(case.msg_id, case.name)


def _turn_ends(case: _Case) -> None:
    case.host.run(ev.TurnEnded(case.host.gid(case.name), None, "done"))


def _pulls(case: _Case) -> None:
    offered = case.host.pull(case.name)
    if isinstance(offered, Offered):
        case.cursor = offered.cursor


def _confirms(case: _Case) -> None:
    case.host.confirm(case.cursor)


def _client_dies(case: _Case) -> None:
    case.host.run(ask.CallEnded(None, "s", gone=True))


def _recalled(case: _Case) -> None:
    about = (case.msg_id, case.host.gid(case.name), case.sender.sent(case.msg_id).leaf)
    case.host.receive(signed_query(Kind.RECALL, case.sender, case.host, about))


def _superseded(case: _Case) -> None:
    case.sender.send(f"{case.name}@{case.host.name}", body=b"rather this", supersedes=case.msg_id)
    (publish,) = [p for p in case.sender.pop_publishes() if p.envelope.kind == Kind.SEND]
    case.host.receive(case.sender.signed(publish))


def _expires(case: _Case) -> None:
    case.host.wait(LIFETIME_MS / 1000 + 1)


def _jump_past_expiry(case: _Case) -> None:
    """Jump past the expiry time without firing earlier timers first. Any lease expires too."""
    case.world.clock.advance(LIFETIME_MS / 1000 + 1)
    case.host.expire()


def _lease_expires(case: _Case) -> None:
    case.host.wait(LEASE_S)


def _with_lease(event: Callable[[_Case], object], case: _Case) -> None:
    """Apply an event and let the lease expire, since an offered message does not change until then."""
    event(case)
    if case.state is InboxState.OFFERED:
        _lease_expires(case)


def _forgotten(case: _Case) -> None:
    case.host.run(DetachRequested(case.host.call(), case.host.gid(case.name), forget=True))


def _revoked(case: _Case) -> None:
    case.host.trust(fleet_of(("alpha", "beta"), revoked=(case.sender.name,), rev=2))


def _restarted(case: _Case) -> None:
    case.host.start()


def _failed(case: _Case) -> None:
    _revoked(case)
    case.host.trust(fleet_of(("alpha", "beta"), rev=3))


def _columns(*, push: bool, **steps: tuple[Callable[[_Case], object], ...]) -> dict[str, list[Callable[[], _Case]]]:
    return {name: [functools.partial(_reached, *done, push=push)] for name, done in steps.items()}


_FINAL = (
    (_arrives, _recalled),
    (_arrives, _superseded),
    (_arrives, _expires),
    (_arrives, _failed),
)
_submitted, _nothing, _unseen = (
    functools.partial(_written, w) for w in ("submitted", "nothing-written", "not-observed")
)

PUSH = Table(
    "recipient-push",
    states={
        **_columns(push=True, none=()),
        **_columns(push=True, waiting=(_arrives,), injecting=(_arrives, _ready)),
        **_columns(push=True, unconfirmed=(_arrives, _ready, _unseen), injected=(_arrives, _ready, _submitted)),
        "injected, ended": [functools.partial(_reached, _arrives, _ready, _submitted, _turn_ends, push=True)],
        "injected, answered": [functools.partial(_reached, _arrives, _ready, _submitted, _answers, push=True)],
        "final": [functools.partial(_reached, *steps, push=True) for steps in _FINAL],
    },
    events={
        "message or duplicate arrives": _arrives,
        "agent is ready": _ready,
        "write: submission observed": _submitted,
        "write: nothing written": _nothing,
        "write: result not observed": _unseen,
        "agent replies": _answers,
        "agent's turn ends": _turn_ends,
        "RECALL from the sender's host": _recalled,
        "sender supersedes the message": _superseded,
        "`expiresAt` passes": _expires,
        "agent is stopped or removed": _forgotten,
        "sender's host is revoked": _revoked,
        "daemon restarts": _restarted,
    },
    describe=_describe,
    impossible=frozenset({("agent replies", "none")}),
)

HOOK = Table(
    "recipient-hook",
    states={
        **_columns(push=True, none=(), waiting=(_arrives,), injecting=(_arrives, _hook_fetches)),
        **_columns(
            push=True,
            unconfirmed=(_arrives, _hook_fetches, _not_observed),
            injected=(_arrives, _hook_fetches, _observed),
        ),
        "final": [functools.partial(_reached, *steps, push=True) for steps in _FINAL],
    },
    events={
        "hook or poll fetches the message": _hook_fetches,
        "harness confirms delivery": _observed,
        "no confirmation for 10 s": _not_observed,
        "agent replies": _answers,
        "RECALL from the sender's host": _recalled,
        "sender supersedes the message": _superseded,
        "`expiresAt` passes": _jump_past_expiry,
        "agent is stopped or removed": _forgotten,
        "sender's host is revoked": _revoked,
        "daemon restarts": _restarted,
    },
    describe=_describe,
    impossible=frozenset({("agent replies", "none")}),
)

PULL = Table(
    "recipient-pull",
    states={
        **_columns(push=False, none=(), waiting=(_arrives,), offered=(_arrives, _pulls)),
        "waiting, repeat": [functools.partial(_reached, _arrives, _pulls, _lease_expires, push=False)],
        "unconfirmed": [functools.partial(_reached, _arrives, _pulls, _lease_expires, _recalled, push=False)],
        "drained": [functools.partial(_reached, _arrives, _pulls, _confirms, push=False)],
        "final": [functools.partial(_reached, *steps, push=False) for steps in _FINAL],
    },
    events={
        "message or duplicate arrives": _arrives,
        "client pulls": _pulls,
        "client acknowledges": _confirms,
        "lease expires (2 min)": _lease_expires,
        "client disconnects": _client_dies,
        "RECALL from the sender's host": functools.partial(_with_lease, _recalled),
        "sender supersedes the message": functools.partial(_with_lease, _superseded),
        "`expiresAt` passes": _jump_past_expiry,
        "client is removed": _forgotten,
        "sender's host is revoked": _revoked,
        "daemon restarts": _restarted,
    },
    describe=_describe,
)
