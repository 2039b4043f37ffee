"""State tables for a question from worker@beta to lead@alpha, on both hosts."""

import dataclasses
from collections.abc import Callable

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.ids import MsgId
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import Parsed
from tests.support.core.asks import (
    send_answer,
    send_question,
    signed_answer,
    signed_ask_receipt,
    start_listening,
    time_out_poll,
    wait_for_answer,
)
from tests.support.core.builders import Host, World, pair
from tests.support.core.messages import outcome
from tests.unit.core.tables.walk import Table

LIFETIME_S = 600.0


@dataclasses.dataclass(slots=True)
class _Case:
    world: World
    alpha: Host
    """The recipient's host."""
    beta: Host
    """The asker's host."""
    question: MsgId
    parsed: Parsed
    call: int = 0
    """Id of the asker's or the listener's waiting call."""

    @property
    def sent(self) -> SentRow:
        key = (self.question, self.alpha.gid("lead"))
        return self.beta.gateway.outbox.get(key) or self.beta.outbox[key]

    @property
    def row(self) -> InboxRow | None:
        return self.alpha.ledger.get((self.question, self.alpha.gid("lead")))


def _asks() -> _Case:
    """Build a case in which the question is in transit and the worker is waiting for the answer."""
    world, alpha, beta = pair()
    question = send_question(beta, expires_in_ms=int(LIFETIME_S * 1000))
    (publish,) = beta.pop_publishes()
    beta.write_publish(publish)
    beta.settle_publish(publish)
    case = _Case(world, alpha, beta, question, beta.signed(publish))
    case.call = wait_for_answer(beta, question)
    return case


def _after(*steps: Callable[[_Case], object]) -> Callable[[], _Case]:
    def reach() -> _Case:
        case = _asks()
        for step in steps:
            step(case)
        case.alpha.pop_publishes()
        case.beta.pop_publishes()
        return case

    return reach


# --- the asker's host


def _sent_state(case: _Case) -> str:
    row = case.sent
    state = f"{row.state}({row.reason})" if row.reason else str(row.state)
    return ("pending" if state in ("confirmed", "unknown") else state) + (", answered" if row.answered_by else "")


def _answer(case: _Case) -> None:
    case.beta.receive(signed_answer(case.alpha, "lead", case.beta.gid("worker"), case.question))


def _no_waiter(case: _Case) -> None:
    case.beta.receive(signed_ask_receipt(Kind.NO_WAITER, case.alpha, case.beta, case.question, case.alpha.gid("lead")))


def _call_again(case: _Case) -> None:
    time_out_poll(case.beta, "worker", case.call, "asker")


def _stops_polling(case: _Case) -> None:
    """Tell the client to poll again, and let its deadline pass."""
    _call_again(case)
    case.beta.wait(91)


def _client_dies(case: _Case) -> None:
    case.beta.run(ask.CallEnded(case.call, "asker", gone=True))


def _cancels(case: _Case) -> None:
    case.beta.cancel(case.question)


def _expires(case: _Case) -> None:
    case.beta.wait(LIFETIME_S + 1)


def _lost(case: _Case) -> None:
    """Reconnect, and have the recipient's host report that it never received the question."""
    case.beta.run(ev.SessionClosed(1, "gone"), ev.SessionOpened(2))
    row = case.sent
    case.beta.receive(outcome(case.alpha, case.beta, (row.msg_id, row.gid, row.leaf, "absent")))


def _asker_restarts(case: _Case) -> None:
    case.beta.start()


ASKER = Table(
    "asker",
    states={
        "pending": [_after()],
        "answered": [_after(_answer)],
        "failed(no-waiter)": [_after(_no_waiter)],
        "expired": [_after(_expires)],
        "failed(abandoned)": [_after(_cancels)],
        "failed(lost-with-broker)": [_after(_lost)],
    },
    events={
        "ANSWER": _answer,
        "NO_WAITER": _no_waiter,
        "`expiresAt` passes": _expires,
        "poll times out": _call_again,
        "no new poll for 90 s": _stops_polling,
        "client disconnects": _client_dies,
        "Ctrl-C or `cancel`": _cancels,
        "receipt `absent` after a reconnect": _lost,
        "daemon restarts": _asker_restarts,
    },
    describe=_sent_state,
)

# --- the recipient's host


def _row_state(case: _Case) -> str:
    row = case.row
    if row is None:
        return "none"
    reason = f"({row.reason})" if row.reason else ""
    return f"{row.state}{reason}" + (", repeat" if row.repeat and row.state.is_open else "")


def _arrives(case: _Case) -> None:
    case.alpha.receive(case.parsed)


def _listens(case: _Case) -> None:
    case.call = start_listening(case.alpha)


def _between_polls(case: _Case) -> None:
    """Leave the listener between two polls."""
    time_out_poll(case.alpha, "lead", start_listening(case.alpha), "ear")


def _listener_dies(case: _Case) -> None:
    case.alpha.run(ask.CallEnded(case.call, "ear", gone=True))


def _answers(case: _Case) -> None:
    if case.row is not None:
        send_answer(case.alpha, case.question)


def _abandoned(case: _Case) -> None:
    case.alpha.receive(signed_ask_receipt(Kind.ABANDONED, case.beta, case.alpha, case.question, case.alpha.gid("lead")))


def _acknowledges(case: _Case) -> None:
    """Acknowledge the question, which then stays open until it is answered."""
    result = case.alpha.results[case.call]
    assert isinstance(result, Offered)
    case.alpha.confirm(result.cursor, "ear")


def _jump_past_expiry(case: _Case) -> None:
    """Jump past the expiry time without firing earlier timers first."""
    case.world.clock.advance(LIFETIME_S + 1)
    case.alpha.expire()


def _listener_times_out(case: _Case) -> None:
    case.alpha.wait(91)


def _restarts(case: _Case) -> None:
    case.alpha.start()


_NOT_OFFERED = ("none, no listener", "none, with listener", "waiting", "failed(no-waiter)")

RESPONDER = Table(
    "responder",
    states={
        "none, no listener": [_after()],
        "none, with listener": [_after(_listens)],
        "waiting": [_after(_between_polls, _arrives)],
        "offered": [_after(_listens, _arrives)],
        "offered, acknowledged": [_after(_listens, _arrives, _acknowledges)],
        "drained": [_after(_listens, _arrives, _acknowledges, _answers)],
        "failed(no-waiter)": [_after(_arrives)],
        "recalled(abandoned)": [_after(_listens, _arrives, _abandoned)],
        "expired": [_after(_listens, _arrives, _jump_past_expiry)],
    },
    events={
        "ASK": _arrives,
        "client pulls or waits": _listens,
        "client acknowledges": _acknowledges,
        "no poll for 90 s": _listener_times_out,
        "client disconnects": _listener_dies,
        "`answer`": _answers,
        "ABANDONED": _abandoned,
        "`expiresAt` passes": _jump_past_expiry,
        "daemon restarts": _restarts,
    },
    describe=_row_state,
    impossible=frozenset(
        {
            *(("`answer`", state) for state in ("none, no listener", "none, with listener")),
            *(("client acknowledges", state) for state in _NOT_OFFERED),
        }
    ),
)
