"""Heartbeat numbering, clone detection, process stalls, shutdown and forgetting hosts."""

import msgspec

from fleettrio.core.fleet.epochs import parse_number
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests
from fleettrio.core.model.envelopes import control, presence
from fleettrio.ids import Leaf, WallMs
from fleettrio.wire.bodies import Failed, GatewayPresence
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import TRACE, Host, World, pair, summarise

DAY_MS = 86_400_000


def heartbeat(host: Host) -> Parsed:
    """Return the host's next signed heartbeat."""
    host.run(ev.HeartbeatDue())
    return host.signed([p for p in host.pop_publishes() if p.envelope.to.endswith("_gateway")][-1])


def altered_heartbeat(host: Host, **changes: object) -> Parsed:
    """Return a heartbeat signed by `host`, with some fields replaced."""
    host.run(ev.HeartbeatDue())
    publish = [p for p in host.pop_publishes() if p.envelope.to.endswith("_gateway")][-1]
    body = msgspec.structs.replace(GatewayPresence.from_bytes(publish.body), **changes)
    envelope = presence(host.gateway.settings.me, None, trace_id=TRACE, now=host.clock.now)
    return host.sign(msgspec.structs.replace(envelope, msg_id=host.new_id()), body.to_bytes())


def stale_refusal(by: Host, about: Host, known: str) -> Parsed:
    """Build the `stale-epoch` refusal that `by` sends for a heartbeat from `about`."""
    body = Failed(
        gid=about.gateway.settings.me.gid,
        leaf=Leaf(bytes(32)),
        reason=f"refused: stale-epoch at {by.name}",
        detail=known,
        at=WallMs(by.clock.wall),
    )
    me = by.gateway.settings.me
    envelope = control(me, Kind.FAILED, about.name, trace_id=TRACE, now=by.clock.now, re=about.new_id())
    return by.sign(msgspec.structs.replace(envelope, msg_id=by.new_id()), body.to_bytes())


# --- stale epochs


def test_host_restored_from_backup_moves_above_the_epoch_its_peer_knows() -> None:
    world, alpha, beta = pair()
    known = alpha.gateway.roster.peers[beta.name]
    beta.clock.shift_wall(-3600)
    beta.epoch, beta.settings = known.epoch - 5_000_000, {}
    beta.start()
    beta.open()
    beta.clock.shift_wall(3600)
    beta.pop_publishes()
    assert "note refused stale-epoch" in summarise(alpha.receive(heartbeat(beta)))
    world.settle()
    assert beta.gateway.components.epochs.epoch == known.epoch + 1
    assert int(beta.settings["epoch"]) == known.epoch + 1
    assert alpha.gateway.roster.peers[beta.name].epoch == known.epoch + 1


def test_new_epoch_is_stored_before_it_is_published() -> None:
    _, alpha, beta = pair()
    number = f"{beta.gateway.components.epochs.epoch + 7}/3"
    lines = summarise(beta.receive(stale_refusal(alpha, beta, number)))
    assert lines == ["setting epoch", "note epoch stale-epoch", "publish PRESENCE gateway", "ack"]


def test_replayed_heartbeat_does_not_change_the_epoch() -> None:
    world, alpha, beta = pair()
    old = heartbeat(beta)
    alpha.receive(old)
    alpha.receive(heartbeat(beta))
    epoch = beta.gateway.components.epochs.epoch
    alpha.receive(old)
    world.settle()
    assert beta.gateway.components.epochs.epoch == epoch
    assert [note.reason for note in beta.journal] == []


def test_invalid_or_far_future_number_in_a_refusal_is_ignored() -> None:
    _, alpha, beta = pair()
    epoch = beta.gateway.components.epochs.epoch
    for known in (f"{beta.clock.wall + 2 * DAY_MS}/1", "1e99/1", "-1/1", "", f"{2**70}/0"):
        beta.receive(stale_refusal(alpha, beta, known))
    assert beta.gateway.components.epochs.epoch == epoch
    assert [note.reason for note in beta.journal] == ["too-far"]
    assert parse_number("12") is None


def test_stale_epoch_is_reported_at_most_once_a_second() -> None:
    _, alpha, beta = pair()
    old = [heartbeat(beta) for _ in range(3)]
    alpha.receive(heartbeat(beta))
    responses = [summarise(alpha.receive(each)) for each in old]
    assert sum("publish FAILED beta" in lines for lines in responses) == 1
    alpha.wait(1.5)
    assert "publish FAILED beta" in summarise(alpha.receive(old[0]))


def test_epoch_more_than_a_day_ahead_is_refused_and_not_stored() -> None:
    _, alpha, beta = pair()
    known = alpha.gateway.roster.peers[beta.name]
    far = altered_heartbeat(beta, epoch=beta.clock.wall + 2 * DAY_MS)
    assert summarise(alpha.receive(far)) == ["note refused future-epoch", "ack"]
    assert alpha.gateway.roster.peers[beta.name] == known
    assert summarise(alpha.receive(heartbeat(beta))) == ["ack"]
    assert alpha.gateway.roster.peers[beta.name].seq > known.seq


def test_epoch_accepted_under_a_fast_clock_does_not_block_later_heartbeats() -> None:
    _, alpha, beta = pair()
    alpha.clock.shift_wall(5 * 86_400)
    alpha.receive(altered_heartbeat(beta, epoch=beta.clock.wall))
    alpha.clock.shift_wall(-5 * 86_400)
    assert summarise(alpha.receive(heartbeat(beta)))[0] == "peer beta"


def test_epoch_is_reset_when_the_clock_moves_back_by_days() -> None:
    world = World("alpha", "beta")
    alpha, beta = world.hosts
    world.clock.shift_wall(5 * 86_400)
    alpha.start(), beta.start()
    world.open()
    world.clock.shift_wall(-5 * 86_400)
    assert summarise(beta.run(ev.HeartbeatDue())) == ["setting epoch", "note epoch clock", "publish PRESENCE gateway"]
    world.settle()
    assert alpha.gateway.roster.peers[beta.name].epoch == beta.clock.wall


# --- clones


def test_clone_heartbeat_ends_the_session_after_one_final_heartbeat() -> None:
    _, alpha, _ = pair()
    other = altered_heartbeat(alpha, epoch=alpha.clock.wall + 77)
    assert summarise(alpha.receive(other)) == ["note epoch clone", "publish PRESENCE gateway", "ack"]
    assert summarise(alpha.receive(other)) == ["ack"]
    assert summarise(alpha.run(ev.HeartbeatDue())) == []
    assert summarise(alpha.wait(1.1)) == ["endsession"]
    assert alpha.gateway.offline_reason == alpha.gateway.clone_error
    assert str(GatewayPresence.from_bytes(other.body).epoch) in alpha.gateway.clone_error


def test_clone_with_the_same_epoch_is_detected_by_a_higher_seq() -> None:
    _, alpha, _ = pair()
    ahead = altered_heartbeat(alpha, seq=alpha.gateway.components.epochs.seq + 2)
    assert "note epoch clone" in summarise(alpha.receive(ahead))


def test_late_heartbeat_from_the_previous_process_is_not_a_clone() -> None:
    _, alpha, _ = pair()
    before = heartbeat(alpha)
    alpha.clock.advance(1)
    alpha.start()
    alpha.open()
    for late in (before, heartbeat(alpha), before):
        assert summarise(alpha.receive(late)) == ["ack"]


def test_heartbeat_from_a_previous_process_with_a_fast_clock_is_not_a_clone() -> None:
    _, alpha, _ = pair()
    alpha.clock.shift_wall(90)
    before = heartbeat(alpha)
    alpha.clock.shift_wall(-15)
    alpha.start()
    alpha.open()
    assert summarise(alpha.receive(before)) == ["ack"]


def test_both_clones_disconnect_until_the_operator_clears_one() -> None:
    _, alpha, _ = pair()
    world = World("alpha")
    (clone,) = world.hosts
    clone.clock.advance(3)
    clone.start()
    probe = clone.run(ev.ControlLocked())
    assert summarise(probe) == ["publish PRESENCE gateway"]
    for publish in clone.pop_publishes():
        alpha.receive(clone.signed(publish))
    for publish in alpha.pop_publishes():
        clone.receive(alpha.signed(publish))
    assert alpha.gateway.offline_reason
    assert clone.gateway.offline_reason
    assert summarise(clone.open()) == ["endsession"]
    seen = alpha.gateway.components.epochs.epoch
    assert summarise(alpha.run(requests.CloneCleared(alpha.call()))) == ["setting epoch", "resolve"]
    assert alpha.gateway.components.epochs.epoch > seen
    assert not alpha.gateway.offline_reason
    assert "publish PRESENCE gateway" in summarise(alpha.open())


def test_local_delivery_continues_after_a_clone_is_detected() -> None:
    _, alpha, _ = pair()
    alpha.receive(altered_heartbeat(alpha, epoch=alpha.clock.wall + 77))
    alpha.run(ev.SessionClosed(1, alpha.gateway.offline_reason))
    msg_id = alpha.send("lead@alpha")
    assert alpha.drain("lead") == [msg_id]


def test_remote_send_error_includes_the_reason_for_safe_mode() -> None:
    _, alpha, _ = pair()
    alpha.run(ev.SessionClosed(1, "ended"))
    alpha.gateway.set_safe_mode("3 crashes")
    error = alpha.gateway.link.send_error()
    assert error is not None
    assert "3 crashes" in error[1]
    alpha.gateway.set_safe_mode("")
    assert not alpha.gateway.offline_reason


# --- suspend and stalls


def test_suspend_ends_the_session_and_overdue_messages_expire_immediately() -> None:
    world, alpha, beta = pair()
    msg_id = alpha.send("worker@beta", expires_in_ms=60_000)
    world.settle()
    beta.clock.shift_wall(3600)  # the monotonic clock does not advance
    assert summarise(beta.expire()) == []
    assert summarise(beta.run(ev.ProcessStalled(3600.0, 3600.0))) == ["endsession"]
    beta.run(ev.SessionClosed(1, "asleep"))
    beta.open()
    assert "record expired owed" in summarise(beta.expire())
    world.settle()
    assert alpha.sent_state(msg_id) == "expired"


def test_stall_without_suspend_ends_the_session_and_keeps_the_timers() -> None:
    _, _, beta = pair()
    due = beta.gateway.next_deadline()
    assert summarise(beta.run(ev.ProcessStalled(40.0, 0.0))) == ["endsession"]
    assert beta.gateway.next_deadline() == due


# --- shutdown


def test_leaving_host_is_offline_immediately_and_online_at_its_next_heartbeat() -> None:
    world, alpha, beta = pair()
    assert summarise(beta.run(ev.Leaving()))[-1] == "publish PRESENCE gateway"
    world.settle()
    assert alpha.gateway.roster.is_offline(beta.name, alpha.clock.now.wall)
    assert alpha.peers[beta.name].has_left
    assert summarise(beta.run(ev.HeartbeatDue())) == [], "nothing follows the final heartbeat"
    beta.clock.advance(1)
    beta.start()
    beta.open()
    world.settle()
    assert not alpha.gateway.roster.is_offline(beta.name, alpha.clock.now.wall)
    assert not alpha.peers[beta.name].has_left


# --- forgetting hosts


def test_host_unseen_for_31_days_is_forgotten_with_its_agents() -> None:
    _, alpha, _ = pair()
    alpha.run(ev.SessionClosed(1, "away"))
    assert "forget beta" not in summarise(alpha.wait(30 * 86_400))
    assert "forget beta" in summarise(alpha.wait(86_400 + 60))
    assert (alpha.peers, alpha.remote_entities) == ({}, {})


def test_host_that_aged_out_while_the_daemon_was_down_is_forgotten_at_startup() -> None:
    _, alpha, _ = pair()
    alpha.clock.advance(32 * 86_400)
    assert "forget beta" in summarise(alpha.start())


def test_forgotten_host_reappears_at_its_next_heartbeat() -> None:
    world, alpha, beta = pair()
    assert summarise(alpha.run(requests.ForgetRequested(alpha.call(), beta.name))) == ["forget beta", "resolve"]
    call = alpha.call()
    alpha.run(requests.ForgetRequested(call, beta.name))
    failed = alpha.results[call]
    assert isinstance(failed, do.Fail)
    assert failed.reason == "no-such-host"
    alpha.receive(heartbeat(beta))
    alpha.wait(3.1)
    world.settle()
    assert sorted(e.name for e in alpha.remote_entities.values()) == ["human", "worker"]


# --- older versions
