"""State table for a message to another host, as recorded in the sender's outbox."""

import dataclasses
import functools
import re
from collections.abc import Callable

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.envelopes import message
from fleettrio.core.model.rows import Key, SentRow
from fleettrio.core.state.outbox import GRACE_MS
from fleettrio.ids import Gid, Leaf, MsgId
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import TRACE, Host, fleet_of, pair
from tests.support.core.messages import failed, outcome
from tests.unit.core.tables.walk import Table

LIFETIME_S = 600.0
BODY = b"do it"


@dataclasses.dataclass(slots=True)
class _Case:
    alpha: Host
    """The sender's host."""
    beta: Host
    """The recipient's host."""
    gamma: Host
    """The dead-letter reporter."""
    publish: do.Publish

    @property
    def key(self) -> Key:
        return self.publish.sent[0].msg_id, self.publish.sent[0].gid

    @property
    def row(self) -> SentRow:
        return self.alpha.gateway.outbox.get(self.key) or self.alpha.outbox[self.key]

    @property
    def about(self) -> tuple[MsgId, Gid, Leaf]:
        return (*self.key, self.row.leaf)


def _describe(case: _Case) -> str:
    row = case.row
    reason = row.reason.removesuffix(" at beta")
    text = f"{row.state}({reason})" if reason else str(row.state)
    text += ", recalling" if row.recalling else ""
    return text + (", answered" if row.answered_by else f", {row.answer}" if row.answer else "")


def _accepted(queue: bool) -> _Case:
    world, alpha, beta = pair()
    fleet = fleet_of(("alpha", "beta", "gamma"), reporters=("gamma",), rev=2)
    gamma = Host("gamma", world.clock, fleet)  # used only for signing
    alpha.trust(fleet)
    alpha.pop_publishes()
    alpha.send("worker@beta", body=BODY, expires_in_ms=int(LIFETIME_S * 1000), queue=queue)
    (publish,) = alpha.pop_publishes()
    alpha.outbox.update({(row.msg_id, row.gid): row for row in publish.sent})  # stored before it is published
    return _Case(alpha, beta, gamma, publish)


def _after(*steps: Callable[[_Case], object], queue: bool = False) -> Callable[[], _Case]:
    def reach() -> _Case:
        case = _accepted(queue)
        for step in steps:
            step(case)
        case.alpha.pop_publishes()
        return case

    return reach


# --- publishing


def _written(case: _Case) -> None:
    case.alpha.write_publish(case.publish)


def _not_written(case: _Case) -> None:
    case.alpha.run(ev.PublishNotWritten(case.publish.id, "broker-blocked", ""))


def _settled(result: str, case: _Case) -> None:
    case.alpha.settle_publish(case.publish, result)


def _link_lost(case: _Case) -> None:
    case.alpha.run(ev.SessionClosed(1, "gone"))


def _retried(case: _Case) -> None:
    case.alpha.run(ask.RetryRequested(case.alpha.call(), case.row, BODY))


# --- receipts


def _receipt(state: str, case: _Case) -> None:
    case.alpha.receive(outcome(case.beta, case.alpha, (*case.about, state)))


def _blocked(case: _Case) -> None:
    case.alpha.receive(outcome(case.beta, case.alpha, (*case.about, "absent"), reason="blocked"))


def _refused(case: _Case) -> None:
    case.alpha.receive(failed(case.beta, case.alpha, *case.about, reason="refused: not-authorised at beta"))


def _reported(reason: str, case: _Case) -> None:
    case.alpha.receive(failed(case.gamma, case.alpha, *case.about, reason=reason))


def _replied(case: _Case) -> None:
    envelope = message(
        case.beta.gateway.settings.me,
        Kind.REPLY,
        case.beta.entities[case.beta.gid("worker")],
        case.alpha.gid("human"),
        msg_id=case.beta.new_id(),
        trace_id=TRACE,
        expires_in_ms=60_000,
        now=case.beta.clock.now,
        re=case.key[0],
        depth=1,
    )
    case.alpha.receive(case.beta.sign(envelope, b"done"))


# --- expiry, cancellation and restart


def _grace_expires(case: _Case) -> None:
    case.alpha.wait(LIFETIME_S + GRACE_MS / 1000 + 1)


def _cancelled(case: _Case) -> None:
    case.alpha.cancel(case.key[0])


def _restarted(case: _Case) -> None:
    case.alpha.start()


_confirmed, _unroutable, _nacked, _late = (
    functools.partial(_settled, name) for name in ("confirmed", "unroutable", "nacked", "outcome-unknown")
)
_RECEIPT_STATES = "held unconfirmed injected drained expired recalled superseded failed ended waiting absent"
_receipts = {name: functools.partial(_receipt, name) for name in re.findall(r"\w+", _RECEIPT_STATES)}
_dead_lettered = functools.partial(_reported, "overflow")
_published = (_written, _confirmed)

SENT = Table(
    "sender",
    states={
        "accepted": [_after()],
        "written": [_after(_written)],
        "outcome-unknown": [_after(_written, _late)],
        "confirmed": [_after(*_published)],
        "unknown": [_after(*_published, _grace_expires)],
        "held": [_after(*_published, _receipts["held"])],
        "unconfirmed": [_after(*_published, _receipts["unconfirmed"])],
        "injected": [_after(*_published, _receipts["injected"])],
        "drained": [_after(*_published, _receipts["drained"])],
        "recalled": [_after(*_published, _receipts["recalled"])],
        "expired superseded failed": [
            _after(*_published, _receipts[name]) for name in ("expired", "superseded", "failed")
        ],
        "failed, locally": [_after(_written, _unroutable)],
        "unknown, dead-lettered": [_after(*_published, _dead_lettered)],
        "failed, dead-lettered": [_after(*_published, _dead_lettered, _blocked)],
        "failed, refused": [_after(*_published, _refused)],
    },
    events={
        "written to the socket": _written,
        "cannot be written": _not_written,
        "broker: confirmed": _confirmed,
        "broker: unroutable": _unroutable,
        "broker: nacked": _nacked,
        "no publish result for 4 s": _late,
        "broker connection lost": _link_lost,
        **{f"receipt: {name}": event for name, event in _receipts.items()},
        "receipt: absent, blocked": _blocked,
        "recipient's host refuses": _refused,
        "dead-letter report: overflow": _dead_lettered,
        "REPLY arrives": _replied,
        "`expiresAt` + 30 s": _grace_expires,
        "`cancel`": _cancelled,
        "`send --retry`": _retried,
        "daemon restarts": _restarted,
    },
    describe=_describe,
)

QUEUED = Table(
    "queued",
    states={
        "accepted": [_after(queue=True)],
        "written": [_after(_written, queue=True)],
        "queued": [_after(_link_lost, queue=True)],
        "outcome-unknown": [_after(_written, _link_lost, queue=True)],
    },
    events={
        "broker connection lost": _link_lost,
        "broker connected": lambda case: case.alpha.open(),
        "`expiresAt` + 30 s": _grace_expires,
        "`cancel`": _cancelled,
        "daemon restarts": _restarted,
    },
    describe=_describe,
    impossible=frozenset(("broker connected", state) for state in ("accepted", "written")),
)
