"""Kill a daemon at each step of a delivery: no message is injected twice or lost, and each has the expected outcome.

Each round verifies that the daemon died at the intended step. The fail point must appear in its log, and its store must
hold the row for that step before the restart.
"""

import contextlib
from collections.abc import Callable
from typing import Any

import pytest

from fleettrio._util.observe import FAILPOINT_EXIT
from fleettrio.client.connection import ConnectionLost
from fleettrio.schema import MessageView, Send
from fleettrio.testing.hosts import Host
from fleettrio.testing.settling import settle
from fleettrio.testing.waiting import wait_until
from tests.faults.pair import ROUNDS, Pair

LEDGER = "SELECT state, reason, notified FROM ledger WHERE msg_id = ?"
OUTBOX = "SELECT msg_id, state FROM outbox WHERE kind = 'SEND' ORDER BY ts DESC, msg_id DESC LIMIT 1"


def _assert_exited_at(host: Host, point: str, before: int) -> None:
    """Assert that the daemon exited at fail point `point`, which its log had mentioned `before` times."""
    assert host.wait_end() == FAILPOINT_EXIT
    assert host.log.count(f"failpoint {point}: ") == before + 1


def _queued(pair: Pair, gid: str) -> int:
    """Count the messages in the worker's queue at the broker."""
    return pair.broker.message_count(f"agent.{gid}.inbox.v2.beta", pair.fleet.vhost)


# Fail point → (ledger row before the restart, worker turns before the restart, final state).
RECIPIENT_POINTS: dict[str, tuple[dict[str, Any] | None, int, str]] = {
    "R1-delivered": (None, 0, "injected"),
    "R2-committed": ({"state": "waiting"}, 0, "injected"),
    "R3-before-injecting": ({"state": "waiting"}, 0, "injected"),
    "R4-injecting": ({"state": "injecting"}, 0, "unconfirmed"),
    "R5-pasted": ({"state": "injecting"}, 0, "injected"),
    "R6-written": ({"state": "injecting"}, 1, "unconfirmed"),
    "R7-recorded": ({"state": "injected", "notified": 0}, 1, "injected"),
    "R8-published": ({"state": "injected", "notified": 0}, 1, "injected"),
}


def _kill_recipient(pair: Pair, point: str, body: str) -> MessageView:
    """Send a message that makes beta exit at the fail point, and check the state that beta leaves."""
    row, turns, _ = RECIPIENT_POINTS[point]
    pair.beta.stop()
    before = pair.beta.log.count(f"failpoint {point}: ")
    sent = pair.send(body)
    pair.beta.begin({"FLEETTRIO_FAILPOINT": f"{point}@{sent.short}"})
    _assert_exited_at(pair.beta, point, before)
    found = pair.beta.rows(LEDGER, [sent.msg_id])
    assert [{key: actual[key] for key in row or actual} for actual in found] == ([row] if row else [])
    wait_until(f"{turns} turns of {sent.short}", lambda: pair.turns_of(sent.short) == turns)
    wait_until("the input box is in the expected state", lambda: pair.has_draft(pair.worker) == (point == "R5-pasted"))
    unacked = int(point in ("R1-delivered", "R2-committed"))
    wait_until(f"{unacked} messages are queued at the broker", lambda: _queued(pair, sent.gid) == unacked)
    return sent


@pytest.mark.parametrize("point", RECIPIENT_POINTS)
def test_recipient_crash_neither_duplicates_nor_loses_a_message(pair: Pair, point: str) -> None:
    outcome = RECIPIENT_POINTS[point][2]
    shorts = []
    for number in range(ROUNDS):
        sent = _kill_recipient(pair, point, f"round {number} of {point}\nsecond line;")
        shorts.append(sent.short)
        pair.beta.up()
        ended = pair.wait_outcome(sent.msg_id, outcome)
        assert ended.reason == ("crashed" if outcome == "unconfirmed" else "")
    marker = pair.send("the last one")
    pair.wait_outcome(marker.msg_id, "injected")
    assert [pair.turns_of(short) for short in shorts] == [0 if point == "R4-injecting" else 1] * ROUNDS


def _kill_sender_at_receipt(pair: Pair, point: str, body: str) -> str:
    """Start alpha after its message was delivered, since any receipt triggers the fail point, even at start-up."""
    settle(pair.fleet)
    pair.beta.stop()
    sent = pair.send(body)
    wait_until("the message is queued at the broker", lambda: _queued(pair, sent.gid) == 1)
    pair.alpha.stop()
    pair.beta.up()
    wait_until("the worker has the message", lambda: pair.turns_of(sent.short) == 1)
    before = pair.alpha.log.count(f"failpoint {point}: ")
    pair.alpha.begin({"FLEETTRIO_FAILPOINT": point})
    _assert_exited_at(pair.alpha, point, before)
    return sent.msg_id


def _kill_sender(pair: Pair, point: str, body: str) -> str:
    """Send a message that makes alpha exit at the fail point, and return its id from the store."""
    if point == "S3-notice":
        return _kill_sender_at_receipt(pair, point, body)
    settle(pair.fleet)  # the message has no id yet, so any work that is left could trigger the fail point
    pair.alpha.stop()
    pair.alpha.up({"FLEETTRIO_FAILPOINT": point})
    before = pair.alpha.log.count(f"failpoint {point}: ")
    with pair.alpha.client(pair.operator) as client, contextlib.suppress(ConnectionLost):
        client.call("send", Send(to=["worker@beta"], body=body.encode()))
    _assert_exited_at(pair.alpha, point, before)
    return str(pair.alpha.rows(OUTBOX)[0]["msg_id"])


def _assert_recalled_on_cancel(pair: Pair, msg_id: str) -> None:
    pair.wait_outcome(msg_id, "outcome-unknown", "unknown")
    assert pair.view(msg_id).exit_code == 5
    pair.alpha.ok("cancel", msg_id, token=pair.operator)
    pair.wait_outcome(msg_id, "recalled")
    assert pair.turns_of(msg_id[-8:]) == 0


def _assert_injected(pair: Pair, msg_id: str) -> None:
    pair.wait_outcome(msg_id, "injected")
    assert pair.turns_of(msg_id[-8:]) == 1


# Fail point → (possible outbox states before the restart, the check to run after it).
SENDER_POINTS: dict[str, tuple[set[str], Callable[[Pair, str], None]]] = {
    "S1-recorded": ({"accepted"}, _assert_recalled_on_cancel),
    "S2-written": ({"accepted"}, _assert_injected),
    "S3-notice": ({"accepted", "confirmed"}, _assert_injected),  # the confirm is stored only with the next commit
}


@pytest.mark.parametrize("point", SENDER_POINTS)
def test_crashed_sender_learns_the_outcome_after_restart(pair: Pair, point: str) -> None:
    states, check_outcome = SENDER_POINTS[point]
    sent = []
    for number in range(ROUNDS):
        msg_id = _kill_sender(pair, point, f"round {number} of {point}")
        assert pair.alpha.rows(OUTBOX)[0]["state"] in states
        pair.alpha.up()
        check_outcome(pair, msg_id)
        sent.append(msg_id)
    marker = pair.send("the last one")
    pair.wait_outcome(marker.msg_id, "injected")
    assert [pair.turns_of(msg_id[-8:]) for msg_id in sent] == [0 if point == "S1-recorded" else 1] * ROUNDS
    if point == "S3-notice":
        for msg_id in sent:
            journal = pair.alpha.ok("show", msg_id, "--json", token=pair.operator).json()["journal"]
            assert [line["what"] for line in journal].count("injected") == 1
