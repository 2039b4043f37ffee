"""Publish results, connection loss, recall, retry and idempotency keys for outgoing messages."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Accepted
from fleettrio.core.model.requests import AttachRequested, DetachRequested
from fleettrio.ids import MsgId
from fleettrio.wire.envelope import decode_envelope
from tests.support.core.asks import send_answer, send_question, start_listening
from tests.support.core.builders import Host, World, agent, fleet_of, pair, summarise
from tests.support.core.messages import failed, outcome, send_task


def start_send(alpha: Host) -> tuple[MsgId, do.Publish]:
    msg_id = alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    return msg_id, publish


def queries_and_unknowns(actions: list[str]) -> list[str]:
    """Return the QUERY publishes and `unknown` transitions among `actions`, without their reasons."""
    return [action.partition("(")[0] for action in actions if "QUERY" in action or "unknown" in action]


def test_send_resolves_with_publish_result() -> None:
    _, alpha, _ = pair()
    _, publish = start_send(alpha)
    assert summarise(alpha.last) == ["publish SEND"]
    assert summarise(alpha.write_publish(publish)) == []
    assert summarise(alpha.settle_publish(publish)) == ["sent confirmed", "resolve confirmed"]
    assert summarise(alpha.settle_publish(publish)) == []


@pytest.mark.parametrize("result", ["unroutable", "nacked"])
def test_return_or_nack_fails_message(result: str) -> None:
    _, alpha, _ = pair()
    _, publish = start_send(alpha)
    alpha.write_publish(publish)
    assert summarise(alpha.settle_publish(publish, result)) == [f"sent failed({result})", f"resolve failed({result})"]


def test_unwritten_publish_fails_message() -> None:
    _, alpha, _ = pair()
    _, publish = start_send(alpha)
    actions = alpha.run(ev.PublishNotWritten(publish.id, "broker-blocked", "memory"))
    assert summarise(actions) == ["sent failed(broker-blocked)", "resolve failed(broker-blocked)"]


def test_confirm_timeout_gives_unknown_outcome_and_late_confirm_counts() -> None:
    _, alpha, _ = pair()
    msg_id, publish = start_send(alpha)
    alpha.write_publish(publish)
    assert [w.split("(")[0] for w in summarise(alpha.wait(4.1))] == ["sent outcome-unknown", "resolve outcome-unknown"]
    assert summarise(alpha.settle_publish(publish)) == ["sent confirmed"]
    assert alpha.sent_state(msg_id) == "confirmed"


def test_late_return_fails_message_with_unknown_outcome() -> None:
    _, alpha, _ = pair()
    msg_id, publish = start_send(alpha)
    alpha.write_publish(publish)
    alpha.wait(4.1)
    alpha.settle_publish(publish, "unroutable")
    assert alpha.sent_state(msg_id) == "failed(unroutable)"


def test_receipt_may_arrive_before_confirm() -> None:
    _, alpha, beta = pair()
    _, publish = start_send(alpha)
    alpha.write_publish(publish)
    parsed = alpha.signed(publish)
    actions = alpha.receive(outcome(beta, alpha, (parsed.envelope.msg_id, beta.gid("worker"), parsed.leaf, "drained")))
    assert summarise(actions) == ["sent drained", "resolve drained", "ack"]
    assert summarise(alpha.settle_publish(publish)) == []


def test_sends_fail_fast_while_broker_is_unresponsive() -> None:
    _, alpha, _ = pair()
    _, publish = start_send(alpha)
    alpha.write_publish(publish)
    alpha.wait(4.1)
    alpha.send("worker@beta")
    assert summarise(alpha.last) == ["sent failed(broker-unreachable)", "resolve failed(broker-unreachable)"]
    alpha.settle_publish(publish)
    alpha.send("worker@beta")
    assert summarise(alpha.last) == ["publish SEND"]


def test_slow_but_active_broker_still_accepts_sends() -> None:
    _, alpha, _ = pair()
    _, publish = start_send(alpha)
    alpha.write_publish(publish)
    alpha.wait(3)
    alpha.run(ev.LinkActive(alpha.clock.now.mono))
    alpha.wait(1.1)
    alpha.send("worker@beta")
    assert summarise(alpha.last) == ["publish SEND"]


def test_sends_fail_fast_while_broker_is_blocked() -> None:
    _, alpha, _ = pair()
    alpha.run(ev.LinkBlocked("memory"))
    alpha.send("worker@beta")
    assert summarise(alpha.last) == ["sent failed(broker-blocked)", "resolve failed(broker-blocked)"]
    alpha.run(ev.LinkUnblocked())
    alpha.send("worker@beta")
    assert summarise(alpha.last) == ["publish SEND"]


def test_broker_outage_fails_remote_send_but_not_local_send() -> None:
    _, alpha, _ = pair()
    alpha.run(ev.SessionClosed(1, "gone"))
    alpha.send("worker@beta")
    assert summarise(alpha.last) == ["sent failed(broker-unreachable)", "resolve failed(broker-unreachable)"]
    alpha.send("lead")
    assert summarise(alpha.last)[-1] == "resolve held"


def test_session_close_resolves_every_open_publish() -> None:
    _, alpha, _ = pair()
    written, publish = start_send(alpha)
    alpha.write_publish(publish)
    waiting, other = start_send(alpha)
    actions = alpha.run(ev.SessionClosed(1, "reset"))
    assert summarise(actions) == [
        "sent outcome-unknown(no-confirm)",
        "sent failed(broker-unreachable)",
        "resolve outcome-unknown(no-confirm)",
        "resolve failed(broker-unreachable)",
    ]
    assert alpha.sent(written).detail.endswith("reset")
    assert summarise(alpha.run(ev.PublishSettled(other.id, "outcome-unknown", ""))) == []
    assert alpha.sent_state(waiting) == "failed(broker-unreachable)"
    alpha.settle_publish(publish)  # it had arrived before the link was lost
    assert alpha.sent_state(written) == "confirmed"
    assert alpha.gateway.link.pending_count == 0


def test_new_session_forgets_old_publishes() -> None:
    _, alpha, _ = pair()
    _, publish = start_send(alpha)
    alpha.write_publish(publish)
    alpha.run(ev.SessionClosed(1, "reset"))
    alpha.open()
    assert alpha.gateway.link.purpose(publish.id) is None


def test_unknown_outcome_is_queried_on_next_heartbeat() -> None:
    world, alpha, beta = pair()
    msg_id, publish = start_send(alpha)
    alpha.write_publish(publish)
    beta.receive(alpha.signed(publish))
    alpha.start()
    alpha.open()
    alpha.pop_publishes()
    beta.run(ev.HeartbeatDue())
    (heartbeat,) = beta.pop_publishes()
    assert "publish QUERY beta" in summarise(alpha.receive(beta.signed(heartbeat)))
    world.settle()
    assert alpha.sent_state(msg_id) == "confirmed"
    assert alpha.gateway.outbox.progress_note((msg_id, beta.gid("worker"))) == "waiting"
    beta.run(ev.HeartbeatDue())
    (heartbeat,) = beta.pop_publishes()
    assert "publish QUERY beta" not in summarise(alpha.receive(beta.signed(heartbeat)))


def test_no_receipt_from_idle_agent_in_sixty_seconds_triggers_query() -> None:
    world, alpha, beta = pair()
    msg_id, publish = start_send(alpha)
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    seen = []
    for _ in range(13):
        seen += summarise(alpha.wait(5))
        for host in (alpha, beta):
            host.run(ev.HeartbeatDue())
        world.settle()
    assert queries_and_unknowns(seen) == ["sent unknown", "publish QUERY beta"]
    assert alpha.sent(msg_id).reason == "no-receipt"
    assert alpha.gateway.outbox.progress_note((msg_id, beta.gid("worker"))) == "absent"


def test_message_for_busy_local_agent_never_becomes_unknown() -> None:
    """This host holds the message, so it needs no query, however long the turn or unresponsive other hosts are."""
    world, alpha, _ = pair()
    alpha.run(AttachRequested(alpha.call(), agent("busy", "alpha")))
    local_id = alpha.send("busy")
    _, publish = start_send(alpha)
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    for _ in range(40):
        alpha.wait(5)
        alpha.run(ev.HeartbeatDue())
        world.settle()
    assert alpha.sent_state(local_id) == "confirmed"
    alpha.start()
    alpha.wait(90)
    assert alpha.sent_state(local_id) == "confirmed"


def test_queries_are_timed_from_each_confirm_and_batched() -> None:
    world, alpha, beta = pair()
    seen: dict[int, list[str]] = {}
    for second in range(0, 100, 5):
        if second in (0, 30):
            for _ in range(2 if second else 1):
                _, publish = start_send(alpha)
                alpha.write_publish(publish)
                alpha.settle_publish(publish)
        if found := queries_and_unknowns(summarise(alpha.wait(5))):
            seen[second + 5] = found
        for host in (alpha, beta):
            host.run(ev.HeartbeatDue())
        world.settle()
    unknown, query = "sent unknown", "publish QUERY beta"
    assert seen == {60: [unknown, query], 90: [unknown, unknown, query]}


def test_expired_message_without_receipt_becomes_unknown_and_is_recalled() -> None:
    world, alpha, _ = pair()
    msg_id = alpha.send("worker@beta", expires_in_ms=60_000)
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    alpha.wait(91)
    assert alpha.sent(msg_id).state == "unknown"
    assert alpha.sent(msg_id).reason == "no-receipt"
    assert alpha.sent(msg_id).recalling
    world.settle()
    assert alpha.sent_state(msg_id) == "recalled"


def test_senders_clock_does_not_override_held_receipt() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker", expires_in_ms=60_000)
    world.settle()
    assert beta.sent_state(msg_id) == "held"
    beta.wait(91)
    assert (beta.sent_state(msg_id), beta.sent(msg_id).recalling) == ("held", True)
    alpha.expire()
    world.settle()
    assert beta.sent_state(msg_id) == "expired"
    assert not [note for note in beta.journal if note.alarm]


def test_recall_is_resent_when_host_comes_online() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    assert "publish RECALL beta" in summarise(alpha.cancel(msg_id))
    alpha.pop_publishes()  # the RECALL is lost
    alpha.run(ev.SessionClosed(1, "reset"))
    alpha.open()
    beta.run(ev.HeartbeatDue())
    (heartbeat,) = beta.pop_publishes()
    assert "publish RECALL beta" in summarise(alpha.receive(beta.signed(heartbeat)))


def test_unanswered_recall_is_retried_with_backoff() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    alpha.cancel(msg_id)
    alpha.pop_publishes()  # the RECALL or its answer is lost to a full queue
    assert "publish RECALL beta" not in summarise(alpha.wait(59))
    assert summarise(alpha.wait(2)).count("publish RECALL beta") == 1
    assert summarise(alpha.wait(118)).count("publish RECALL beta") == 0
    assert summarise(alpha.wait(3)).count("publish RECALL beta") == 1
    row = alpha.sent(msg_id)
    alpha.receive(outcome(beta, alpha, (row.msg_id, row.gid, row.leaf, "recalled")))
    assert "publish RECALL beta" not in summarise(alpha.wait(600))


def test_cancel_before_confirm_sends_recall() -> None:
    _, alpha, _ = pair()
    msg_id, publish = start_send(alpha)
    alpha.write_publish(publish)
    assert "publish RECALL beta" in summarise(alpha.cancel(msg_id))


def test_cancel_of_finished_message_returns_its_status() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    row = alpha.sent(msg_id)
    alpha.receive(outcome(beta, alpha, (row.msg_id, row.gid, row.leaf, "unconfirmed")))
    assert summarise(alpha.cancel(msg_id)) == ["resolve unconfirmed"]
    alpha.run(ev.LinkBlocked("memory"))
    never = alpha.send("worker@beta")
    assert summarise(alpha.cancel(never)) == ["resolve failed(broker-blocked)"]


def test_local_cancel_is_decided_immediately() -> None:
    _, alpha, _ = pair()
    msg_id = alpha.send("lead")
    assert summarise(alpha.cancel(msg_id)) == ["record recalled", "sent recalled", "resolve recalled"]


# --- retry


def retry(host: Host, msg_id: MsgId, body: bytes = b"do it") -> list[str]:
    return summarise(host.run(ask.RetryRequested(host.call(), host.sent(msg_id), body)))


def test_retry_reuses_header_and_reopens_row() -> None:
    _, alpha, beta = pair()
    msg_id, publish = start_send(alpha)
    alpha.write_publish(publish)
    alpha.settle_publish(publish, "nacked")
    assert retry(alpha, msg_id) == ["publish SEND"]
    (again,) = alpha.pop_publishes()
    alpha.write_publish(again)
    assert summarise(alpha.settle_publish(again)) == ["sent confirmed", "resolve confirmed"]
    assert alpha.signed(again).leaf == alpha.signed(publish).leaf
    assert decode_envelope(alpha.sent(msg_id).header).msg_id == msg_id
    assert summarise(beta.receive(alpha.signed(again)))[0] == "commit waiting"


def test_refused_message_can_be_retried() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    row = alpha.sent(msg_id)
    alpha.receive(failed(beta, alpha, row.msg_id, row.gid, row.leaf, "refused: unknown-host at beta"))
    assert retry(alpha, msg_id) == ["publish SEND"]


@pytest.mark.parametrize("state", ["injected", "drained", "recalled", "failed", "unconfirmed", "held"])
def test_message_with_delivery_receipt_cannot_be_retried(state: str) -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    row = alpha.sent(msg_id)
    alpha.receive(outcome(beta, alpha, (row.msg_id, row.gid, row.leaf, state)))
    assert retry(alpha, msg_id) == ["fail 2 not-retryable"]


def test_an_expired_message_is_not_retried() -> None:
    _, alpha, _ = pair()
    alpha.run(ev.LinkBlocked("memory"))
    msg_id = alpha.send("worker@beta", expires_in_ms=60_000)
    alpha.run(ev.LinkUnblocked())
    alpha.clock.advance(61)
    assert retry(alpha, msg_id) == ["fail 4 expired"]


def test_two_retries_at_once_publish_once() -> None:
    _, alpha, _ = pair()
    msg_id, publish = start_send(alpha)
    alpha.write_publish(publish)
    alpha.settle_publish(publish, "nacked")
    stale = alpha.sent(msg_id)
    first = summarise(alpha.run(ask.RetryRequested(alpha.call(), stale, b"do it")))
    second = summarise(alpha.run(ask.RetryRequested(alpha.call(), stale, b"do it")))
    assert (first, second) == (["publish SEND"], ["fail 2 not-retryable"])


def test_late_nack_of_first_attempt_does_not_fail_retry() -> None:
    _, alpha, _ = pair()
    msg_id, first = start_send(alpha)
    alpha.write_publish(first)
    alpha.wait(4.1)
    alpha.run(ev.LinkActive(alpha.clock.now.mono))
    assert retry(alpha, msg_id) == ["publish SEND"]
    (second,) = alpha.pop_publishes()
    alpha.write_publish(second)
    alpha.settle_publish(second)
    assert summarise(alpha.settle_publish(first, "nacked")) == []
    assert alpha.sent_state(msg_id) == "confirmed"


def test_a_confirm_of_the_second_attempt_counts_after_the_first_one_failed() -> None:
    _, alpha, _ = pair()
    msg_id, first = start_send(alpha)
    alpha.write_publish(first)
    alpha.wait(4.1)
    alpha.run(ev.LinkActive(alpha.clock.now.mono))
    retry(alpha, msg_id)
    (second,) = alpha.pop_publishes()
    alpha.write_publish(second)
    alpha.settle_publish(first, "nacked")
    alpha.settle_publish(second)
    assert alpha.sent_state(msg_id) == "confirmed"


# --- idempotency


def test_repeated_key_joins_in_flight_send() -> None:
    _, alpha, _ = pair()
    alpha.send("worker@beta", key="k")
    (publish,) = alpha.pop_publishes()
    assert publish.key_record is not None
    alpha.send("worker@beta", key="k")
    assert summarise(alpha.last) == []
    alpha.write_publish(publish)
    actions = alpha.settle_publish(publish)
    assert summarise(actions) == ["sent confirmed", "resolve confirmed", "resolve confirmed"]
    results = [r for r in alpha.results.values() if isinstance(r, Accepted)]
    assert len({row.msg_id for r in results for row in r.rows}) == 1
    assert alpha.out == []


def test_repeated_key_returns_current_status() -> None:
    _, alpha, beta = pair()
    msg_id = alpha.send("worker@beta", key="k")
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    row = alpha.sent(msg_id)
    alpha.receive(outcome(beta, alpha, (row.msg_id, row.gid, row.leaf, "injected")))
    alpha.send("worker@beta", key="k")
    assert summarise(alpha.last) == ["resolve injected"]


def test_key_with_different_body_or_recipients_is_a_conflict() -> None:
    _, alpha, _ = pair()
    msg_id = alpha.send("worker@beta", key="k")
    alpha.pop_publishes()
    for to, body in (("worker@beta",), b"another"), (("human@beta",), b"do it"), (("worker@beta", "lead"), b"do it"):
        alpha.send(*to, key="k", body=body)
        (refused,) = alpha.last
        assert isinstance(refused, do.Fail)
        assert refused.reason == "key-conflict"
        assert msg_id[-8:] in refused.message
    assert alpha.out == []


def test_key_loaded_from_store_is_checked_for_conflicts() -> None:
    _, alpha, _ = pair()
    msg_id = alpha.send("worker@beta", key="k")
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    alpha.start()
    known = (alpha.sent(msg_id),)
    alpha.send("worker@beta", key="k", known=known)
    assert summarise(alpha.last) == ["resolve confirmed"]
    alpha.send("worker@beta", key="k", body=b"another", known=known)
    assert summarise(alpha.last) == ["fail 2 key-conflict"]


def test_key_still_matches_after_recipient_is_removed() -> None:
    _, _, beta = pair()
    beta.send("worker", key="k")
    beta.run(DetachRequested(beta.call(), beta.gid("worker"), True))
    beta.send("worker", key="k")
    assert summarise(beta.last) == ["resolve failed(recipient-gone)"]


def test_reply_key_with_different_body_or_original_is_a_conflict() -> None:
    _, alpha, beta = pair()
    first, _ = send_task(alpha, beta)
    beta.inject(first, "worker")
    second, _ = send_task(alpha, beta)
    beta.reply(first, "worker", key="r")
    beta.reply(first, "worker", b"not done", key="r")
    assert summarise(beta.last) == ["fail 2 key-conflict"]
    beta.reply(second, "worker", key="r")
    assert summarise(beta.last) == ["fail 2 key-conflict"]


def test_keys_are_scoped_to_their_sender() -> None:
    _, alpha, _ = pair()
    alpha.send("worker@beta", key="k")
    alpha.send("worker@beta", key="k", sender="lead")
    assert len(alpha.pop_publishes()) == 2


def test_a_key_for_several_recipients_is_recorded_with_all_of_their_rows() -> None:
    _, alpha, _ = pair()
    alpha.send("worker@beta", "lead", key="k")
    actions = summarise(alpha.last)
    assert actions[:4] == ["key", "sent accepted", "sent confirmed", "commit waiting"]
    assert all(publish.key_record is None for publish in alpha.pop_publishes())


def test_repeated_reply_key_publishes_once() -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.inject(msg_id, "worker")
    beta.pop_publishes()
    beta.reply(msg_id, "worker", key="r")
    beta.reply(msg_id, "worker", key="r")
    assert len([p for p in beta.pop_publishes() if p.envelope.kind == "REPLY"]) == 1


# --- multiple recipients, live sends and clean-up


def test_multi_recipient_send_resolves_after_last_publish_result() -> None:
    _, alpha, beta = pair()
    alpha.send("worker@beta", "human@beta", "lead")
    first, second = alpha.pop_publishes()
    alpha.write_publish(first)
    alpha.write_publish(second)
    assert summarise(alpha.settle_publish(second, "nacked")) == ["sent failed(nacked)"]
    row = next(r for r in alpha.outbox.values() if r.gid == beta.gid("worker"))
    alpha.receive(outcome(beta, alpha, (row.msg_id, row.gid, row.leaf, "drained")))
    (accepted,) = [r for r in alpha.results.values() if isinstance(r, Accepted)]
    assert sorted(str(r.state) for r in accepted.rows) == ["drained", "failed", "held"]


def test_live_send_to_unresponsive_host_fails_except_early_in_session() -> None:
    _, alpha, _ = pair()
    alpha.wait(30)
    alpha.send("worker@beta", live=True)
    assert summarise(alpha.last) == ["fail 8 host-silent"]
    alpha.run(ev.SessionClosed(1, "reset"))
    alpha.open()
    alpha.pop_publishes()
    alpha.send("worker@beta", live=True)
    assert summarise(alpha.last) == ["publish SEND"]


def test_unknown_recipient_error_suggests_close_match() -> None:
    _, alpha, _ = pair()
    alpha.send("worke@beta")
    (problem,) = alpha.last
    assert isinstance(problem, do.Fail)
    assert (problem.code, problem.reason) == (3, "no-such-recipient")
    assert "worker@beta" in problem.hint


def test_send_from_removed_entity_fails() -> None:
    _, alpha, _ = pair()
    alpha.run(DetachRequested(alpha.call(), alpha.gid("lead"), forget=True))
    alpha.send("worker@beta", sender="lead")
    assert summarise(alpha.last) == ["fail 3 no-identity"]


def test_final_rows_leave_memory() -> None:
    world, alpha, beta = pair()
    ids = [send_task(alpha, beta)[0] for _ in range(3)]
    for msg_id in ids:
        beta.inject(msg_id, "worker")
    world.settle()
    assert alpha.gateway.outbox.rows == {}
    assert beta.gateway.components.inbox.rows == {}
    assert len(alpha.gateway.components.timers._at) + len(beta.gateway.components.timers._at) < 20


def test_unknown_row_leaves_memory_after_retention_period() -> None:
    _, alpha, _ = pair()
    alpha.send("worker@beta", expires_in_ms=60_000)
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    alpha.wait(32 * 86_400)
    assert alpha.gateway.outbox.rows == {}


def test_rescheduled_timers_do_not_accumulate() -> None:
    _, alpha, beta = pair()
    for _ in range(300):
        msg_id, _ = send_task(alpha, beta)
        beta.inject(msg_id, "worker")
        beta.pop_publishes()
    assert len(beta.gateway.components.timers._heap) < 400
    assert len(alpha.gateway.components.timers._heap) < 1_000


def test_revoking_host_fails_its_queued_messages() -> None:
    world, alpha, beta = pair()
    first, _ = send_task(alpha, beta)
    msg_id, _ = send_task(alpha, beta)
    beta.ready(first, "worker")
    actions = beta.trust(fleet_of(("alpha", "beta"), revoked=("alpha",), rev=2))
    assert summarise(actions) == ["record failed(revoked) owed", "publish FAILED alpha"]
    assert beta.state(first, "worker") == "injecting"
    assert summarise(beta.finish_write(first, "worker"))[0] == "record injected owed"
    world.settle()
    assert alpha.sent_state(msg_id) == "failed(revoked)"


def test_a_ping_is_answered_with_version_and_offset() -> None:
    world, alpha, beta = pair()
    call = alpha.call()
    assert summarise(alpha.run(ask.PingRequested(call, beta.name, alpha.new_id()))) == ["publish PING beta"]
    world.settle()
    assert summarise([do.Resolve(call, alpha.results[call])]) == ["resolve pong"]


def test_refusal_resolves_pending_ping() -> None:
    world = World("alpha", "beta")
    alpha, beta = world.hosts
    beta.trust(fleet_of(("beta",)))
    world.open()
    call = alpha.call()
    alpha.run(ask.PingRequested(call, beta.name, alpha.new_id()))
    world.clock.advance(2)
    world.settle()
    assert summarise([do.Resolve(call, alpha.results[call])]) == ["resolve pong refused unknown-host"]


# --- bodies


@pytest.mark.parametrize("command", ["send", "broadcast", "reply", "ask", "answer"])
@pytest.mark.parametrize("body", [b"", b" \n\t\n"])
def test_blank_body_is_usage_error_and_nothing_is_sent(command: str, body: bytes) -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    beta.inject(msg_id, "worker")
    start_listening(alpha)
    question = send_question(alpha, to="lead", sender="human")
    alpha.pop_publishes(), beta.pop_publishes()
    host = beta if command == "reply" else alpha
    match command:
        case "send":
            alpha.send("worker@beta", body=body)
        case "broadcast":
            alpha.broadcast(body=body)
        case "reply":
            beta.reply(msg_id, "worker", body=body)
        case "ask":
            send_question(alpha, sender="human", to="lead", body=body)
        case "answer":
            send_answer(alpha, question, body=body)
    refused = list(host.results.values())[-1]
    assert isinstance(refused, do.Fail)
    assert (refused.code, refused.reason) == (2, "empty")
    assert not host.out


def test_lifetime_error_names_the_flag_for_cli_and_the_argument_for_mcp() -> None:
    _, alpha, _ = pair()
    alpha.send("worker@beta", expires_in_ms=365 * 86_400_000)
    (error,) = alpha.last
    assert isinstance(error, do.Fail)
    assert error.reason == "lifetime"
    assert "--expires" in error.hint
    assert "expires_s" in error.tool_hint
