"""Push delivery injects each message at most once and reports its outcome to the sender."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.requests import AttachRequested, DetachRequested
from fleettrio.ids import WallMs
from tests.support.core.builders import START, World, pair, summarise
from tests.support.core.messages import send_task, signed_send


def test_an_arrival_is_committed_before_it_is_acknowledged() -> None:
    _, alpha, beta = pair()
    _, actions = send_task(alpha, beta)
    assert summarise(actions) == ["commit waiting", "ack", "reserve"]


def test_injecting_is_recorded_before_first_byte() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    assert summarise(beta.ready(msg_id, "worker")) == ["record injecting", "inject"]


def test_injection_is_reported_once() -> None:
    world, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.ready(msg_id, "worker")
    assert summarise(beta.finish_write(msg_id, "worker")) == ["record injected owed", "publish INJECTED alpha"]
    (receipt,) = beta.pop_publishes()
    beta.write_publish(receipt)
    assert summarise(beta.settle_publish(receipt)) == ["record injected"]
    assert summarise(alpha.receive(beta.signed(receipt))) == ["sent injected", "ack"]
    assert summarise(alpha.receive(beta.signed(receipt))) == ["ack"]
    world.settle()
    assert beta.row(msg_id, "worker").notified


def test_receipt_confirmation_write_is_deferred_and_receipt_is_resent_if_it_is_lost() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.ready(msg_id, "worker")
    beta.finish_write(msg_id, "worker")
    (receipt,) = beta.pop_publishes()
    beta.write_publish(receipt)
    key = msg_id, beta.gid("worker")
    pending = beta.ledger[key]
    assert do.may_wait(do.split_actions(beta.settle_publish(receipt))[0])
    alpha.receive(beta.signed(receipt))
    beta.ledger[key] = pending  # the process died before the next commit
    beta.start()
    assert "publish INJECTED alpha" in summarise(beta.open())
    again = next(publish for publish in beta.pop_publishes() if publish.envelope.kind == "INJECTED")
    assert summarise(alpha.receive(beta.signed(again))) == ["ack"]


def test_answered_flag_needs_no_commit_of_its_own() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.ready(msg_id, "worker")
    beta.finish_write(msg_id, "worker")
    beta.pop_publishes()
    beta.reply(msg_id, "worker")
    assert summarise(beta.last) == ["record injected owed", "publish REPLY"]
    assert [action.shares_commit for action in do.split_actions(beta.last)[1]] == [True]


def test_unobserved_injection_is_unconfirmed_and_never_repeated() -> None:
    world, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.ready(msg_id, "worker")
    actions = beta.finish_write(msg_id, "worker", "unconfirmed", "no turn began")
    assert summarise(actions) == [
        "record unconfirmed(not-observed) owed",
        "publish OUTCOME alpha unconfirmed(not-observed)",
    ]
    world.settle()
    assert alpha.sent_state(msg_id) == "unconfirmed(not-observed)"
    assert summarise(beta.run(ev.AgentSeen(beta.gid("worker"), "idle"))) == []


def test_nothing_written_requeues_message() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.ready(msg_id, "worker")
    assert summarise(beta.finish_write(msg_id, "worker", "nothing-written", "a draft")) == ["record waiting"]
    assert beta.gateway.why_queued(beta.gid("worker"))[0] == "a draft"
    assert summarise(beta.wait(0.2)) == ["reserve"]


def test_requeued_message_keeps_its_position() -> None:
    _, alpha, beta = pair()
    first, _ = send_task(alpha, beta)
    send_task(alpha, beta)
    beta.ready(first, "worker")
    beta.finish_write(first, "worker", "nothing-written", "a draft")
    reserved = [action for action in beta.wait(0.2) if isinstance(action, do.Reserve)]
    assert [action.row.msg_id for action in reserved] == [first]


def test_reply_upgrades_unconfirmed_message_to_injected() -> None:
    world, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.ready(msg_id, "worker")
    beta.finish_write(msg_id, "worker", "unconfirmed")
    world.settle()
    beta.reply(msg_id, "worker")
    assert summarise(beta.last) == [
        "record unconfirmed(not-observed)",
        "record injected owed",
        "publish REPLY",
        "publish INJECTED alpha",
    ]
    world.settle()
    assert (alpha.sent(msg_id).state, bool(alpha.sent(msg_id).answered_by)) == ("injected", True)
    assert not [n for n in alpha.journal if n.what == "contradiction"]


def test_messages_are_injected_one_at_a_time() -> None:
    _, alpha, beta = pair()
    first, _ = send_task(alpha, beta)
    second, actions = send_task(alpha, beta)
    assert summarise(actions) == ["commit waiting", "ack"]
    beta.ready(first, "worker")
    assert summarise(beta.finish_write(first, "worker")) == [
        "record injected owed",
        "reserve",
        "publish INJECTED alpha",
    ]
    assert summarise(beta.ready(second, "worker")) == ["record injecting", "inject"]


def test_readiness_is_retried_with_exponential_backoff() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    waits = []
    for _ in range(7):
        beta.run(ev.AgentNotReady(beta.gid("worker"), msg_id, "at a prompt", "blocked"))
        due = beta.gateway.components.timers._at["gate", beta.gid("worker")]
        waits.append(round(due - beta.clock.mono, 1))
        assert summarise(beta.wait(due - beta.clock.mono))[-1] == "reserve"
    assert waits == [0.1, 0.2, 0.4, 0.8, 1.6, 2.0, 2.0]


def test_wait_time_is_measured_from_current_reason() -> None:
    _, alpha, beta = pair()
    msg_id = alpha.send("worker@beta")
    beta.receive(alpha.signed(alpha.pop_publishes()[0]))
    gid, push = beta.gid("worker"), beta.gateway.components.inbox.push_delivery
    beta.run(ev.AgentNotReady(gid, msg_id, "it is working", "working"))
    beta.clock.advance(60)
    beta.run(ev.AgentNotReady(gid, msg_id, "it is at a dialog", "blocked"))
    blocked_at = beta.clock.wall
    beta.clock.advance(60)
    beta.run(ev.AgentNotReady(gid, msg_id, "it is at a dialog", "blocked"))
    assert push.wait_reason(gid) == ("it is at a dialog", blocked_at)


def test_an_agent_seen_idle_gets_the_next_message_at_once() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.run(ev.AgentNotReady(beta.gid("worker"), msg_id, "working", "working"))
    assert summarise(beta.run(ev.AgentSeen(beta.gid("worker"), "idle"))) == ["agent worker idle", "reserve"]


def test_delivery_stops_while_agent_is_away_and_resumes_on_return() -> None:
    _, alpha, beta = pair()
    worker = beta.gateway.roster.entities[beta.gid("worker")]
    beta.run(DetachRequested(beta.call(), worker.gid, forget=False))
    _, actions = send_task(alpha, beta)
    assert summarise(actions) == ["commit waiting", "ack"]
    assert summarise(beta.run(AttachRequested(beta.call(), worker))) == [
        "agent worker idle",
        "watch worker",
        "resolve attached worker idle",
        "reserve",
    ]


def test_duplicate_in_one_batch_is_committed_once_and_acknowledged_twice() -> None:
    _, alpha, beta = pair()
    alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    parsed = alpha.signed(publish)
    actions = beta.run(beta.arrival(parsed), beta.arrival(parsed))
    assert sorted(summarise(actions)) == ["ack", "ack", "commit waiting", "reserve"]


def test_same_id_with_different_content_in_one_batch_is_a_conflict() -> None:
    _, alpha, beta = pair()
    alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    first, other = alpha.signed(publish), alpha.sign(publish.envelope, b"something else")
    actions = beta.run(beta.arrival(first), beta.arrival(other))
    assert summarise(actions) == [
        "commit waiting",
        "note refused conflict",
        "ack",
        "publish FAILED alpha",
        "reject",
        "reserve",
    ]


def test_a_duplicate_is_acknowledged_silently_in_every_state() -> None:
    _, alpha, beta = pair()
    alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    parsed = alpha.signed(publish)
    beta.receive(parsed)
    assert summarise(beta.receive(parsed)) == ["ack"]
    beta.ready(parsed.envelope.msg_id, "worker")
    assert summarise(beta.receive(parsed)) == ["ack"]
    beta.finish_write(parsed.envelope.msg_id, "worker")
    assert summarise(beta.receive(parsed)) == ["ack"]
    assert beta.injected == [(parsed.envelope.msg_id, beta.gid("worker"))]


def test_duplicate_missed_by_store_lookup_is_not_delivered_again() -> None:
    """The consumer read the store before the first copy was recorded."""
    _, alpha, beta = pair()
    alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    parsed = alpha.signed(publish)
    stale = beta.arrival(parsed)
    beta.receive(parsed)
    beta.inject(parsed.envelope.msg_id, "worker")
    assert summarise(beta.run(stale)) == ["ack"]


def test_expired_messages_are_skipped_and_later_ones_delivered() -> None:
    _, alpha, beta = pair()
    first, _ = send_task(alpha, beta, expires_in_ms=60_000)
    send_task(alpha, beta, expires_in_ms=60_000)
    third, _ = send_task(alpha, beta)
    beta.clock.shift_wall(61)  # the wall clock jumps, so no timer fires
    actions = beta.run(ev.AgentNotReady(beta.gid("worker"), first, "busy", "idle"))
    assert summarise(actions) == []
    beta.clock.advance(0.2)
    assert summarise(beta.expire()) == [
        "record expired owed",
        "record expired owed",
        "reserve",
        "publish OUTCOME alpha expired expired",
    ]
    assert summarise(beta.ready(third, "worker")) == ["record injecting", "inject"]


def test_message_expiring_during_readiness_check_is_not_delivered() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta, expires_in_ms=60_000)
    beta.clock.shift_wall(61)
    assert summarise(beta.ready(msg_id, "worker")) == ["record expired owed", "publish OUTCOME alpha expired"]
    assert beta.injected == []


def test_expiry_of_queued_message_is_reported() -> None:
    world, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta, expires_in_ms=60_000)
    beta.run(ev.AgentNotReady(beta.gid("worker"), msg_id, "busy", "blocked"))
    beta.run(DetachRequested(beta.call(), beta.gid("worker"), forget=False))
    beta.wait(61)
    world.settle()
    assert alpha.sent_state(msg_id) == "expired"


def test_injecting_message_does_not_expire() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta, expires_in_ms=60_000)
    beta.ready(msg_id, "worker")
    beta.wait(70)
    assert beta.state(msg_id, "worker") == "injecting"
    beta.finish_write(msg_id, "worker")
    assert beta.state(msg_id, "worker") == "injected"


def test_priority_never_reorders_messages_of_one_sender() -> None:
    _, alpha, beta = pair()
    first, _ = send_task(alpha, beta)
    send_task(alpha, beta)
    send_task(alpha, beta, priority=9)
    other, _ = send_task(alpha, beta, priority=7, sender="lead")
    beta.ready(first, "worker")
    reserved = [a for a in beta.finish_write(first, "worker") if isinstance(a, do.Reserve)]
    assert [a.row.msg_id for a in reserved] == [other]


def test_clock_rollback_suspends_delivery_until_clock_catches_up() -> None:
    _, alpha, beta = pair()
    beta.clock.advance(1)
    beta.run(ev.AgentSeen(beta.gid("worker"), "idle"))
    beta.clock.shift_wall(-40)
    alpha.clock.shift_wall(0)
    msg_id, actions = send_task(alpha, beta)
    assert summarise(actions) == ["commit waiting", "ack"]
    reason, _ = beta.gateway.why_queued(beta.gid("worker"))
    assert "40 s" in reason
    assert "fleettrio doctor --fix clock" in reason
    assert summarise(beta.wait(11)) == ["publish OUTCOME alpha waiting(not-ready)", "reserve"]
    assert summarise(beta.ready(msg_id, "worker")) == ["record injecting", "inject"]


def test_clock_rollback_at_start_suspends_delivery_until_operator_accepts_it() -> None:
    world, alpha, beta = pair()
    beta.wait(120)
    beta.run(ev.AgentSeen(beta.gid("worker"), "idle"))
    assert int(beta.settings["highest-wall"]) == beta.clock.wall
    beta.clock.shift_wall(-3600)
    beta.start()
    beta.open()
    _, actions = send_task(alpha, beta)
    assert summarise(actions) == ["commit waiting", "ack"]
    assert summarise(beta.run(ev.ClockAccepted())) == ["reserve"]
    assert int(beta.settings["highest-wall"]) == beta.clock.wall
    world.settle()


def test_small_clock_rollback_is_tolerated() -> None:
    _, alpha, beta = pair()
    beta.clock.shift_wall(-29)
    _, actions = send_task(alpha, beta)
    assert summarise(actions) == ["commit waiting", "ack", "reserve"]


def test_accepting_clock_resets_store_creation_time_in_the_future() -> None:
    _, alpha, beta = pair(store_created_at=WallMs(START + 5 * 86_400_000))
    assert summarise(send_task(alpha, beta)[1])[0] == "commit waiting repeat", (
        "the message appears to predate the store"
    )
    assert summarise(beta.run(ev.ClockAccepted())) == ["setting born"]
    assert int(beta.settings["born"]) == beta.clock.wall
    beta.clock.advance(1)
    assert summarise(send_task(alpha, beta)[1])[0] == "commit waiting"


def test_accepting_a_clock_that_was_days_ahead_doubts_older_messages() -> None:
    """Pruning has run with the wrong time, so the record of a delivered message may be gone."""
    _, _, beta = pair()
    beta.clock.shift_wall(60 * 86_400)
    beta.run(ev.AgentSeen(beta.gid("worker"), "idle"))
    beta.clock.shift_wall(-60 * 86_400)
    beta.run(ev.ClockAccepted())
    assert int(beta.settings["born"]) == beta.clock.wall


def test_message_older_than_store_is_not_injected() -> None:
    world = World("alpha", "beta", store_created_at=None)
    alpha, beta = world.hosts
    beta.store_created_at = beta.clock.now.wall
    beta.start()
    world.clock.shift_wall(-5)
    alpha.open()
    world.clock.shift_wall(5)
    beta.open()
    alpha.pop_publishes(), beta.pop_publishes()
    world.clock.shift_wall(-5)
    parsed = signed_send(alpha, "lead", beta.gid("worker"))
    world.clock.shift_wall(5)
    assert summarise(beta.receive(parsed)) == [
        "commit waiting repeat",
        "record unconfirmed(ledger-lost) repeat owed",
        "ack",
        "publish OUTCOME alpha unconfirmed(ledger-lost)",
    ]


def test_local_message_is_never_ledger_lost() -> None:
    _, _, beta = pair()
    beta.clock.advance(1)
    beta.store_created_at = WallMs(beta.clock.now.wall + 3_600_000)  # the clock was ahead when the store was created
    beta.start()
    msg_id = beta.send("worker")
    assert summarise(beta.last)[:3] == ["sent confirmed", "commit waiting", "reserve"]
    beta.inject(msg_id, "worker")
    assert beta.state(msg_id, "worker") == "injected"


# --- superseded


def test_newer_message_supersedes_queued_one_and_receipt_is_sent() -> None:
    world, alpha, beta = pair()
    first, _ = send_task(alpha, beta)  # in flight: the transport is checking readiness
    second, _ = send_task(alpha, beta, body=b"run the tests")
    third, _ = send_task(alpha, beta, body=b"run the fast tests", supersedes=second)
    assert beta.state(second, "worker") == "superseded"
    world.settle()
    assert alpha.sent_state(second) == "superseded"
    beta.inject(first, "worker")
    beta.inject(third, "worker")
    assert [msg_id for msg_id, _ in beta.injected] == [first, third]


def test_injecting_message_is_not_superseded() -> None:
    _, alpha, beta = pair()
    first, _ = send_task(alpha, beta)
    beta.ready(first, "worker")
    send_task(alpha, beta, supersedes=first)
    assert beta.state(first, "worker") == "injecting"


def test_previously_offered_message_is_unconfirmed_when_superseded() -> None:
    _, alpha, beta = pair()
    first = beta.send("lead@alpha", sender="worker")
    (publish,) = [p for p in beta.pop_publishes() if p.envelope.kind == "SEND"]
    beta.write_publish(publish)
    alpha.receive(beta.signed(publish))
    alpha.pull("lead", "gone")
    alpha.run(ask.CallEnded(None, "gone", True))
    beta.send("lead@alpha", sender="worker", supersedes=first)
    (publish,) = [p for p in beta.pop_publishes() if p.envelope.kind == "SEND"]
    beta.write_publish(publish)
    alpha.receive(beta.signed(publish))
    assert alpha.state(first, "lead") == "unconfirmed(offered)"


def test_only_original_sender_can_supersede() -> None:
    _, alpha, beta = pair()
    send_task(alpha, beta)
    second, _ = send_task(alpha, beta)
    send_task(alpha, beta, sender="lead", supersedes=second)
    assert beta.state(second, "worker") == "waiting"


def test_local_message_can_be_superseded() -> None:
    _, _, beta = pair()
    beta.send("worker")
    second = beta.send("worker")
    beta.send("worker", supersedes=second)
    assert beta.state(second, "worker") == beta.sent_state(second) == "superseded"


@pytest.mark.parametrize("outcome", ["submitted", "unconfirmed"])
def test_reply_during_injection_confirms_delivery(outcome: str) -> None:
    world, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.ready(msg_id, "worker")
    reply = beta.reply(msg_id, "worker")
    beta.finish_write(msg_id, "worker", outcome)
    world.settle()
    assert (alpha.sent_state(msg_id), beta.row(msg_id, "worker").answer) == ("injected", "answered")
    beta.run(ev.TurnEnded(beta.gid("worker"), b"bye", "done", (beta.new_id(),)))
    world.settle()
    assert (alpha.sent(msg_id).answered_by, alpha.sent(msg_id).answer) == (reply, "")
    assert not [note for note in alpha.journal if note.what == "contradiction"]
