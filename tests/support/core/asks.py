"""Helpers for ASK and ANSWER tests. By default worker@beta asks lead@alpha."""

import msgspec

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Offered, WaitResult
from fleettrio.core.model.envelopes import control, message
from fleettrio.ids import Gid, MsgId, TurnId, WallMs
from fleettrio.wire.bodies import TurnNotice
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import TRACE, Host, World

TURN = TurnId("turn-1")


def send_question(
    host: Host, to: str = "lead@alpha", sender: str = "worker", body: bytes = b"which port?", **fields: object
) -> MsgId:
    """Send a question and return its msgId. The call's result is in `host.results`."""
    msg_id = host.new_id()
    request = ask.AskRequested(
        call=host.call(), sender=host.gid(sender), to=to, body=body, msg_id=msg_id, trace_id=TRACE, turn_id=TURN
    )
    host.last = host.run(msgspec.structs.replace(request, **fields))
    return msg_id


def send_answer(host: Host, question: MsgId, sender: str = "lead", body: bytes = b"4711") -> tuple[MsgId, int]:
    """Answer a question and return the answer's msgId and call id."""
    row = host.row(question, sender)
    event = ask.AnswerRequested(
        call=host.call(), sender=host.gid(sender), question=row, body=body, msg_id=host.new_id()
    )
    host.last = host.run(event)
    return event.msg_id, event.call


def start_listening(host: Host, name: str = "lead", session: str = "ear") -> int:
    """Start a waiting pull and return its call id."""
    call = host.call()
    host.last = host.run(ask.PullRequested(call, session, host.gid(name), 50, True, None))
    return call


def wait_for_answer(host: Host, question: MsgId, sender: str = "worker", session: str = "asker") -> int:
    """Start waiting for the answer to a question and return the call id."""
    rows = tuple(row for row in host.outbox.values() if row.msg_id == question)
    call = host.call()
    host.last = host.run(ask.WaitRequested(call, session, host.gid(sender), rows, "answer"))
    return call


def pulled_ids(host: Host, call: int) -> list[MsgId]:
    """Return the ids of the messages that a pull received."""
    result = host.results.get(call)
    return [msg_id for msg_id, _ in result.keys] if isinstance(result, Offered) else []


def answer_ids(host: Host, call: int) -> list[MsgId]:
    """Return the ids of the answers that a waiting call received."""
    result = host.results.get(call)
    return [msg_id for msg_id, _ in result.answers] if isinstance(result, WaitResult) else []


def time_out_poll(host: Host, name: str, call: int, session: str) -> list[do.Action]:
    """Time out a call and tell its client to poll again."""
    return host.run(ask.CallTimedOut(call, session), ask.CallAgain(session, host.gid(name)))


def advance_with_heartbeats(world: World, seconds: int) -> None:
    """Advance the clock while all hosts exchange heartbeats."""
    for _ in range(seconds // 5):
        for host in world.hosts:
            host.run(ev.HeartbeatDue())
        world.settle()
        world.clock.advance(5)
        for host in world.hosts:
            host.expire()
        world.settle()
    for host in world.hosts:
        host.run(ev.HeartbeatDue())
    world.settle()


def signed_ask_receipt(
    kind: Kind, sender: Host, to: Host, re: MsgId, gid: Gid, turn_id: TurnId = TURN, reason: str = ""
) -> Parsed:
    """Build a NO_WAITER, TOO_LATE or ABANDONED message signed by `sender`."""
    body = TurnNotice(gid=gid, reason=reason, at=WallMs(sender.clock.wall))
    envelope = control(sender.gateway.settings.me, kind, to.name, trace_id=TRACE, now=sender.clock.now, re=re)
    envelope = msgspec.structs.replace(envelope, turn_id=turn_id, msg_id=sender.new_id())
    return sender.sign(envelope, body.to_bytes())


def signed_answer(sender: Host, name: str, to: Gid, re: MsgId, turn_id: TurnId = TURN) -> Parsed:
    """Build a signed ANSWER without going through the sender's core."""
    envelope = message(
        sender.gateway.settings.me,
        Kind.ANSWER,
        sender.entities[sender.gid(name)],
        to,
        msg_id=sender.new_id(),
        trace_id=TRACE,
        expires_in_ms=600_000,
        now=sender.clock.now,
        depth=1,
        re=re,
        turn_id=turn_id,
    )
    return sender.sign(envelope, b"by hand")
