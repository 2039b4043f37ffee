"""Scheduled sends and reminders run once, when they are due, and survive restarts."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model.calls import WaitResult
from fleettrio.core.model.drift import WorktreeSnapshot
from fleettrio.core.model.requests import (
    CancelRequested,
    DetachRequested,
    ScheduleRequested,
    SendRequested,
    WaitRequested,
)
from fleettrio.ids import MsgId
from fleettrio.wire.causal import read_causal
from fleettrio.wire.envelope import decode_envelope
from tests.support.core.builders import TRACE, Host, pair, summarise
from tests.support.core.loops import deliver, row_at_depth


def schedule(host: Host, to: str, after_s: float, sender: str = "human", **fields: object) -> MsgId:
    request = SendRequested(
        call=host.call(),
        sender=host.gid(sender),
        to=tuple(to.split()),
        body=b"later",
        msg_ids=tuple(host.new_id() for _ in to.split()),
        trace_id=TRACE,
        **fields,  # type: ignore[arg-type]
    )
    host.last = host.run(ScheduleRequested(request.call, request, int(after_s * 1000)))
    return request.msg_ids[0]


def wait_for_reply(host: Host, row) -> int:
    call = host.call()
    host.run(WaitRequested(call, "session", row.sender, (row,), "answer"))
    return call


def gateway_warnings(host: Host, name: str = "human") -> list[bytes]:
    """Return the bodies of the warnings that the gateway sent to a local entity."""
    gateway, gid = host.gateway.settings.me.gid, host.gid(name)
    return [host.bodies[key] for key, row in host.ledger.items() if row.gid == gid and row.sender == gateway]


def test_scheduled_message_is_built_only_when_due() -> None:
    world, alpha, beta = pair()
    msg_id = schedule(alpha, "worker@beta", 600, expires_in_ms=60_000)
    assert summarise(alpha.last)[-1] == "resolve scheduled"
    alpha.wait(599)
    world.settle()
    assert not beta.ledger
    alpha.wait(2)
    world.settle()
    row = beta.row(msg_id, "worker")
    assert row.expires_at - row.ts == 60_000
    assert deliver(world, beta, msg_id, "worker")
    alpha.wait(3600)
    assert not alpha.jobs


def test_snapshot_survives_a_restart_and_reports_its_age() -> None:
    world, alpha, beta = pair()
    snapshot = WorktreeSnapshot("/src", "a" * 40, "b" * 40, ("a.py",), (bytes(32),), "main")
    with_snapshot = schedule(alpha, "worker@beta", 600, worktree=snapshot, on_stale="drop")
    without = schedule(alpha, "worker@beta", 600)
    alpha.start()
    alpha.open()
    alpha.wait(600)
    world.settle()
    envelopes = {row.msg_id: decode_envelope(row.header) for row in alpha.outbox.values()}
    causal = read_causal(envelopes[with_snapshot].causal)
    assert (causal.paths, causal.age_ms // 1000, envelopes[with_snapshot].on_stale) == (("a.py",), 600, "drop")
    assert envelopes[without].causal is None
    assert beta.row(without, "worker")


def test_snapshot_names_the_head_that_the_recipient_had_when_it_was_taken() -> None:
    _, alpha, _ = pair()
    repo, before, after = "a" * 40, "b" * 40, "c" * 40
    alpha.run(ev.TreeMoved(alpha.gid("lead"), repo, before))
    msg_id = schedule(alpha, "lead@alpha", 600, worktree=WorktreeSnapshot("/src", repo, "d" * 40))
    alpha.run(ev.TreeMoved(alpha.gid("lead"), repo, after))
    alpha.wait(600)
    assert read_causal(decode_envelope(alpha.outbox[msg_id, alpha.gid("lead")].header).causal).head == before


def test_overdue_message_is_sent_once_across_restarts() -> None:
    world, alpha, beta = pair()
    msg_id = schedule(alpha, "worker@beta", 600)
    alpha.start()
    alpha.clock.advance(1_000)
    alpha.start()
    alpha.open()
    alpha.expire()
    assert not alpha.jobs
    alpha.start()
    alpha.open()
    alpha.expire()
    world.settle()  # the previous process ended before the broker had it
    assert [row.msg_id for row in beta.ledger.values()] == [msg_id]
    alpha.start()
    alpha.open()
    alpha.expire()
    assert not [publish for publish in alpha.out if publish.sent]


def test_overdue_message_waits_for_first_broker_session() -> None:
    world, alpha, beta = pair()
    msg_id = schedule(alpha, "worker@beta", 600)
    alpha.clock.advance(1_000)
    alpha.start()
    alpha.expire()
    assert alpha.jobs
    alpha.open()
    alpha.expire()
    world.settle()
    assert beta.row(msg_id, "worker").msg_id == msg_id
    assert not alpha.jobs


def test_wait_for_first_session_is_bounded_and_skipped_for_local_recipient() -> None:
    _, alpha, _ = pair()
    msg_id, local_id = schedule(alpha, "worker@beta", 600), schedule(alpha, "lead@alpha", 600)
    alpha.clock.advance(1_000)
    alpha.start()
    alpha.expire()
    assert [row.id for row in alpha.jobs.values()] == [msg_id]
    assert local_id in {msg_id for msg_id, _ in alpha.ledger}
    alpha.wait(11)
    assert not alpha.jobs
    assert alpha.sent_state(msg_id) == "queued"


def test_scheduled_send_that_falls_due_offline_is_sent_after_reconnecting() -> None:
    world, alpha, beta = pair()
    msg_id = schedule(alpha, "worker@beta", 600)
    alpha.run(ev.SessionClosed(1, "link lost"))
    alpha.wait(601)
    alpha.start()
    alpha.open()
    world.settle()
    assert beta.state(msg_id, "worker") == "waiting"


def test_scheduled_send_that_expires_offline_is_kept_as_unreported_failure() -> None:
    _, alpha, _ = pair()
    msg_id = schedule(alpha, "worker@beta", 600)
    alpha.run(ev.SessionClosed(1, "link lost"))
    alpha.wait(601 + 8 * 3600)
    assert alpha.sent_state(msg_id) == "expired"
    assert [row.msg_id for row in alpha.gateway.unreported_failures(alpha.gid("human"))] == [msg_id]


def test_outbox_row_is_recorded_with_job_deletion() -> None:
    _, alpha, _ = pair()
    schedule(alpha, "worker@beta", 10)
    alpha.clock.advance(11)
    actions = summarise(alpha.expire())
    assert actions.index("sent accepted") < actions.index("publish SEND")


def test_scheduled_send_can_be_cancelled() -> None:
    world, alpha, beta = pair()
    schedule(alpha, "worker@beta lead@alpha", 600)
    _, second = alpha.outbox.values()
    waiting = wait_for_reply(alpha, second)
    for _ in range(2):
        assert summarise(alpha.run(CancelRequested(alpha.call(), second)))[-1] == "resolve recalled"
    assert [row.state for row in alpha.results[waiting].rows] == ["recalled"]
    alpha.start()
    alpha.open()
    alpha.wait(700)
    world.settle()
    assert [row.state for row in alpha.outbox.values()] == ["recalled"] * 2
    assert not any([beta.ledger, alpha.ledger, alpha.jobs])


def test_cancelling_with_the_row_from_before_it_was_due_recalls_the_sent_message() -> None:
    world, alpha, beta = pair()
    msg_id = schedule(alpha, "worker@beta", 10)
    (scheduled,) = alpha.outbox.values()
    alpha.wait(11)
    assert deliver(world, beta, msg_id, "worker")
    world.settle()
    assert summarise(alpha.run(CancelRequested(alpha.call(), scheduled))) == ["resolve injected"]


@pytest.mark.parametrize("fields", [{}, {"any": True}])
def test_wait_for_a_scheduled_message_ends_with_its_reply(fields) -> None:
    world, alpha, beta = pair()
    msg_id = schedule(alpha, "worker@beta", 10, **fields)
    waiting = wait_for_reply(alpha, *alpha.outbox.values())
    alpha.wait(11)
    deliver(world, beta, msg_id, "worker")
    world.settle()
    assert waiting not in alpha.results
    beta.reply(msg_id, "worker")
    world.settle()
    assert isinstance(alpha.results[waiting], WaitResult)
    assert len(alpha.results[waiting].answers) == 1
    assert [row.gid for row in alpha.outbox.values()] == [beta.gid("worker")]


@pytest.mark.parametrize("fields", [{}, {"any": True}])
def test_key_names_one_message_before_and_after_it_is_due(fields) -> None:
    world, alpha, beta = pair()
    msg_id = schedule(alpha, "worker@beta", 10, key="k", **fields)
    for state in ("scheduled", "confirmed"):
        schedule(alpha, "worker@beta", 10, key="k", **fields)
        assert summarise(alpha.last) == [f"resolve {state}"]
        schedule(alpha, "lead@alpha", 10, key="k", **fields)
        assert summarise(alpha.last) == ["fail 2 key-conflict"]
        alpha.wait(11)
        world.settle()
    assert [row.msg_id for row in beta.ledger.values()] == [msg_id]


def test_job_of_an_earlier_release_gets_its_row_at_start_up() -> None:
    world, alpha, beta = pair()
    msg_id = schedule(alpha, "worker@beta", 600)
    stored = dict(alpha.outbox)
    alpha.outbox.clear()
    alpha.start()
    assert [(row.key, row.state, row.ts) for row in alpha.outbox.values()] == [
        (row.key, "scheduled", row.ts) for row in stored.values()
    ]
    alpha.open()
    alpha.wait(601)
    assert deliver(world, beta, msg_id, "worker")


def test_message_is_sent_however_late_its_daemon_returns() -> None:
    _, alpha, _ = pair()
    msg_id = schedule(alpha, "lead@alpha", 10, expires_in_ms=60_000)
    alpha.clock.advance(40 * 86_400)
    alpha.start()
    alpha.expire()
    assert alpha.row(msg_id, "lead").expires_at == alpha.clock.now.wall + 60_000


@pytest.mark.parametrize(
    ("fault", "outcome"),
    [("offline", "failed(broker-unreachable)"), ("sender gone", "recalled"), ("restored", "unconfirmed(ledger-lost)")],
)
def test_wait_ends_if_the_message_is_not_sent_when_due(fault, outcome) -> None:
    _, alpha, _ = pair()
    msg_id = schedule(alpha, "worker@beta", 10, sender="lead", live=fault == "offline")
    waiting = wait_for_reply(alpha, *alpha.outbox.values())
    if fault == "offline":
        alpha.run(ev.SessionClosed(1, "link lost"))
    elif fault == "restored":
        alpha.gateway.clock_guard.store_created_at = alpha.clock.now.wall + 10_001
    else:
        alpha.run(DetachRequested(alpha.call(), alpha.gid("lead"), True))
    alpha.clock.advance(11)
    alpha.expire()
    assert alpha.sent_state(msg_id).startswith(outcome)
    assert waiting in alpha.results
    assert not any([alpha.jobs, *(publish.sent for publish in alpha.out)])


def test_unknown_recipient_is_reported_when_scheduling_or_when_due() -> None:
    _, alpha, beta = pair()
    schedule(alpha, "nobody@beta", 10)
    assert "fail 3 no-such-recipient" in summarise(alpha.last)
    msg_id = schedule(alpha, "worker@beta", 10)
    alpha.run(DetachRequested(alpha.call(), alpha.gid("lead"), False))
    alpha.gateway.roster.remote_entities.clear()
    alpha.wait(11)
    (warning,) = gateway_warnings(alpha)
    assert msg_id[-8:].encode() in warning
    assert b"worker" in warning
    assert alpha.sent_state(msg_id) == "failed(no-such-recipient)"
    assert not beta.ledger


def test_scheduled_message_inherits_depth_of_scheduling_turn() -> None:
    world, alpha, beta = pair()
    alpha.gateway.components.depths.delivered(row_at_depth(alpha.gid("lead"), 6))
    msg_id = schedule(alpha, "worker@beta", 60, sender="lead")
    alpha.gateway.components.depths.forget(alpha.gid("lead"))
    alpha.wait(61)
    world.settle()
    assert beta.row(msg_id, "worker").depth == 7
    assert beta.row(msg_id, "worker").trace_id == "f" * 32


def test_unanswered_message_triggers_one_reminder() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", remind_ms=1_800_000)
    world.settle()
    deliver(world, beta, task, "worker")
    alpha.wait(1_801)
    (line,) = gateway_warnings(alpha)
    assert all(part in line.decode() for part in (task[-8:], "worker@beta", "30 min"))
    alpha.wait(10_000)
    assert len(gateway_warnings(alpha)) == 1


def test_no_reminder_for_answered_or_recalled_message() -> None:
    world, alpha, beta = pair()
    answered = alpha.send("worker@beta", remind_ms=60_000)
    deliver(world, beta, answered, "worker")
    beta.reply(answered, "worker")
    world.settle()
    recalled = alpha.send("worker@beta", remind_ms=60_000)
    world.settle()
    alpha.cancel(recalled)
    world.settle()
    alpha.wait(61)
    assert gateway_warnings(alpha) == []


def test_reminder_survives_restart() -> None:
    world, alpha, beta = pair()
    first = alpha.send("worker@beta", remind_ms=60_000)
    world.settle()
    deliver(world, beta, first, "worker")
    alpha.start()
    alpha.open()
    alpha.wait(61)
    assert len(gateway_warnings(alpha)) == 1


def test_job_is_dropped_if_store_write_fails() -> None:
    _, alpha, _ = pair()
    alpha.store_broken = True
    schedule(alpha, "worker@beta", 10)
    assert "fail 3 store" in summarise(alpha.last)
    assert not list(alpha.gateway.scheduler)


def test_scheduling_fails_at_job_limit() -> None:
    _, alpha, _ = pair()
    for _ in range(1_000):
        schedule(alpha, "worker@beta", 3_600)
    schedule(alpha, "worker@beta", 3_600)
    assert "fail 3 too-many" in summarise(alpha.last)


def test_job_is_retried_if_its_deletion_fails() -> None:
    _, alpha, _ = pair()
    msg_id = schedule(alpha, "worker@beta", 10)
    alpha.store_broken = True
    alpha.wait(11)
    assert [job.id for job in alpha.gateway.scheduler] == [msg_id]
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    alpha.open()
    alpha.wait(30)
    assert [row.msg_id for publish in alpha.out for row in publish.sent] == [msg_id]


def test_message_first_sent_after_its_recipient_lost_its_store_is_not_in_doubt() -> None:
    world, alpha, beta = pair()
    msg_id = schedule(alpha, "worker@beta", 10)
    world.clock.advance(5)
    beta.store_created_at = beta.clock.now.wall
    beta.start()
    beta.open()
    world.settle()
    alpha.wait(5)
    for publish in alpha.pop_publishes():  # they stay at the broker
        alpha.write_publish(publish)
        alpha.settle_publish(publish)
    alpha.run(CancelRequested(alpha.call(), alpha.sent(msg_id)))
    world.settle()
    assert alpha.sent_state(msg_id) == "recalled"
