"""State tables for agents, spawns and control requests."""

import dataclasses
import functools
from collections.abc import Callable

import msgspec

from fleettrio.core.model import events as ev
from fleettrio.core.model.envelopes import gateway_of
from fleettrio.core.model.requests import AttachRequested, DetachRequested
from fleettrio.core.model.rows import InboxState
from fleettrio.ids import Leaf, MsgId
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import FLEET, Host, World
from tests.support.core.messages import send_task, signed_query
from tests.support.core.spawning import hosts, launched, ready, signed_spawn, signed_stop, spawned
from tests.unit.core.tables.walk import Table

Case = tuple[World, Host, Host]
"""The world, alpha (which has the spawn and stop grants) and beta (which runs the agents)."""


def _case(*steps: Callable[[Case], object]) -> Callable[[], Case]:
    def reach() -> Case:
        case = hosts("spawn:coder", "stop")
        for step in steps:
            step(case)
            case[0].settle()
        return case

    return reach


def _restarted(case: Case) -> None:
    case[2].start()
    case[2].open()


# --- agent status, for worker@beta


def _agent_state(case: Case) -> str:
    beta = case[2]
    entity = beta.gateway.roster.entities.get(beta.gid("worker"))
    return entity.status if entity else "gone"


def _observe(status: str, case: Case) -> None:
    case[2].run(ev.AgentSeen(case[2].gid("worker"), status))


def _pane_missing(case: Case) -> None:
    case[2].run(ev.AgentNotReady(case[2].gid("worker"), MsgId(""), "no pane", "away", gone=True))


def _attached(case: Case) -> None:
    beta = case[2]
    entity = beta.entities[beta.gid("worker")]
    beta.run(AttachRequested(beta.call(), msgspec.structs.replace(entity, status="idle")))


def _detached(case: Case, *, forget: bool) -> None:
    case[2].run(DetachRequested(case[2].call(), case[2].gid("worker"), forget))


def _start_write(case: Case) -> None:
    msg_id, _ = send_task(case[1], case[2])
    case[2].ready(msg_id, "worker")


def _finish_write(case: Case) -> None:
    for (msg_id, _), row in list(case[2].ledger.items()):
        if row.state is InboxState.INJECTING:
            case[2].finish_write(msg_id, "worker")


def _stopped(case: Case) -> None:
    case[2].receive(signed_stop(case[1], case[2], case[2].gid("worker")))


_forgotten = functools.partial(_detached, forget=True)
_idle, _working, _blocked, _away = (functools.partial(_observe, s) for s in ("idle", "working", "blocked", "away"))

AGENT = Table(
    "agent",
    states={
        "idle": [_case()],
        "working": [_case(_working)],
        "blocked": [_case(_blocked)],
        "away": [_case(_away)],
        "stopping": [_case(_start_write, _stopped)],
        "gone": [_case(_forgotten)],
    },
    events={
        "observed idle": _idle,
        "observed working": _working,
        "observed blocked": _blocked,
        "pane or program is missing": _pane_missing,
        "`attach` with the same name": _attached,
        "`detach`": functools.partial(_detached, forget=False),
        "`detach --forget`": _forgotten,
        "STOP": _stopped,
        "in-flight write completes": _finish_write,
        "daemon restarts": _restarted,
    },
    describe=_agent_state,
    impossible=frozenset(
        (event, state)
        for event in ("`attach` with the same name", "`detach`", "`detach --forget`")
        for state in ("stopping", "gone")
    ),
)

# --- an agent that alpha spawns on beta


def _spawn_state(case: Case) -> str:
    beta = case[2]
    row = beta.spawns.get(spawned(beta))
    if row is None:
        return "none"
    requests = [r for (_, gid), r in beta.ledger.items() if gid == gateway_of(FLEET, beta.name) and r.kind == "SPAWN"]
    reported = f", reported {requests[0].state}" if requests and requests[0].state is not InboxState.WAITING else ""
    return f"{row.state}" + (f"({row.reason})" if row.reason else "") + reported


def _spawn(case: Case) -> None:
    _, alpha, beta = case
    beta.receive(signed_spawn(alpha, beta))


def _runs(case: Case) -> None:
    launched(case[2])


def _ready(case: Case) -> None:
    case[2].run(ev.SpawnReady(spawned(case[2])))


def _bound(case: Case) -> None:
    case[2].run(ev.InboxBound(spawned(case[2])))


def _all_ready(case: Case) -> None:
    ready(case[2])


def _not_ready(case: Case) -> None:
    case[2].run(ev.SpawnFailed(spawned(case[2]), "limit", "Loading…"))


def _stop(case: Case) -> None:
    case[2].receive(signed_stop(case[1], case[2], spawned(case[2])))


def _ended(case: Case) -> None:
    case[2].run(ev.AgentEnded(spawned(case[2]), ""))


SPAWN = Table(
    "spawn",
    states={
        "none": [_case()],
        "starting": [_case(_spawn)],
        "ready, inbox not open": [_case(_spawn, _runs, _ready)],
        "ready": [_case(_spawn, _all_ready)],
        "stopping": [_case(_spawn, _all_ready, _stop)],
        "stopping, never ready": [_case(_spawn, _stop)],
        "ended": [_case(_spawn, _not_ready), _case(_spawn, _all_ready, _stop, _ended)],
    },
    events={
        "SPAWN": _spawn,
        "program is launched": _runs,
        "agent becomes ready": _ready,
        "inbox opens at the broker": _bound,
        "start-up times out or program exits": _not_ready,
        "STOP": _stop,
        "program is terminated": _ended,
        "daemon restarts": _restarted,
    },
    describe=_spawn_state,
    impossible=frozenset(
        ("program is terminated", state) for state in ("none", "starting", "ready, inbox not open", "ready", "ended")
    ),
)

# --- a control request: alpha stops worker@beta during a write


@dataclasses.dataclass(slots=True)
class _Request:
    case: Case
    parsed: Parsed


def _request_state(request: _Request) -> str:
    beta = request.case[2]
    row = beta.ledger.get((request.parsed.envelope.msg_id, gateway_of(FLEET, beta.name)))
    return "none" if row is None else f"{row.state}({row.reason})" if row.reason else str(row.state)


def _request(*steps: Callable[[_Request], object], name: str = "worker") -> Callable[[], _Request]:
    def reach() -> _Request:
        case = _case(_start_write)()
        request = _Request(case, signed_stop(case[1], case[2], case[2].gid(name)))
        for step in steps:
            step(request)
            case[0].settle()
        return request

    return reach


def _arrives(request: _Request) -> None:
    request.case[2].receive(request.parsed)


def _done(request: _Request) -> None:
    _finish_write(request.case)


def _recalled(request: _Request) -> None:
    _, alpha, beta = request.case
    about = (request.parsed.envelope.msg_id, gateway_of(FLEET, beta.name), Leaf(request.parsed.leaf))
    beta.receive(signed_query(Kind.RECALL, alpha, beta, about))


def _expires(request: _Request) -> None:
    request.case[2].wait(3_601)


def _restart_during_write(request: _Request) -> None:
    """Restart during the write, which closes the message's row and lets the stop finish."""
    request.case[2].start()


REQUEST = Table(
    "request",
    states={
        "none": [_request()],
        "waiting": [_request(_arrives)],
        "done": [_request(_arrives, _done)],
        "failed": [_request(_arrives, name="nobody")],
    },
    events={
        "message or duplicate arrives": _arrives,
        "request completes": _done,
        "RECALL from the requester": _recalled,
        "`expiresAt` passes": _expires,
        "daemon restarts": _restart_during_write,
    },
    describe=_request_state,
)
