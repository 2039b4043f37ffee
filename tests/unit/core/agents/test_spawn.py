"""SPAWN handling, including refusals, duplicates, out-of-order events and crashes."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.model.rows import SpawnState
from fleettrio.ids import MsgId
from fleettrio.wire.bodies import Failed, Outcome
from fleettrio.wire.envelope import Kind
from fleettrio.wire.kinds import RECEIPT_KINDS
from tests.support.core.builders import Host, agent, fleet_of, summarise
from tests.support.core.messages import signed_query
from tests.support.core.spawning import (
    control_state,
    hosts,
    launched,
    ready,
    signed_spawn,
    signed_stop,
    spawn,
    spawned,
    stop,
)


def refusal_reason(actions: list[do.Action]) -> str:
    notes = [action.reason for action in actions if isinstance(action, do.AppendJournal)]
    return notes[0] if notes else ""


# --- successful spawns


def test_spawn_is_stored_before_launch_and_ack() -> None:
    _world, alpha, beta = hosts()
    spawn(alpha)
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    assert summarise(beta.receive(alpha.signed(publish))) == [
        "commit waiting",
        "spawn starting",
        "agent coder starting",
        "launch",
        "ack",
    ]


def test_ready_opens_inbox_then_announces_then_sends_receipt() -> None:
    world, alpha, beta = hosts()
    msg_id = spawn(alpha)
    world.settle()
    assert alpha.sent_state(msg_id) == "confirmed"
    launched(beta)
    assert summarise(beta.run(ev.SpawnReady(spawned(beta)))) == [
        "spawn ready",
        "agent coder idle",
        "open inbox",
        "watch coder",
    ]
    assert summarise(beta.run(ev.InboxBound(spawned(beta)))) == [
        "record ready owed",
        "publish PRESENCE agent",
        "publish OUTCOME alpha ready",
    ]
    world.settle()
    assert alpha.sent_state(msg_id) == "ready"
    assert alpha.sent(msg_id).detail == "coder"
    assert alpha.remote_entities[spawned(beta)].name == "coder"
    assert alpha.remote_entities[spawned(beta)].groups == ("crew",)


def test_waiting_call_completes_when_agent_is_ready() -> None:
    world, alpha, beta = hosts()
    msg_id = spawn(alpha)
    world.settle()
    call = alpha.await_answer(msg_id, until="delivered")
    assert call not in alpha.results
    ready(beta)
    world.settle()
    assert summarise([do.Resolve(call, alpha.results[call])]) == ["resolve over ready answers 0"]


def test_initial_prompt_is_deferred_until_agent_is_ready() -> None:
    world, alpha, beta = hosts()
    spawn(alpha, brief=b"count the tests")
    world.settle()
    (deferred,) = [row for row in alpha.outbox.values() if row.gid == spawned(beta)]
    assert (deferred.state, deferred.reason) == ("deferred", "starting")
    assert spawned(beta) not in {row.gid for row in beta.ledger.values()}
    ready(beta)
    world.settle()
    assert beta.deliveries[-1].row.msg_id == deferred.msg_id
    assert beta.deliveries[-1].row.gid == spawned(beta)
    assert beta.bodies[beta.deliveries[-1].row.msg_id, spawned(beta)] == b"count the tests"


def test_local_spawn_needs_no_broker() -> None:
    _, _, beta = hosts(standalone=True)
    msg_id = spawn(beta, brief=b"go")
    assert summarise(beta.last)[-2:] == ["launch", "resolve confirmed"]
    ready(beta, bound=False)
    assert beta.sent_state(msg_id) == "ready"
    assert [row.row.gid for row in beta.deliveries] == [spawned(beta)]


def test_pending_local_spawn_is_not_reported_as_held() -> None:
    """Its row names no agent in the roster, and a waiting `spawn` asks for the reason."""
    world, _, beta = hosts(standalone=True)
    spawn(beta)
    (row,) = beta.gateway.ledger.rows.values()
    assert beta.gateway.components.hold_reports.reason(row, world.clock.now) == ("", "")


def test_send_to_starting_agent_fails() -> None:
    world, alpha, beta = hosts()
    beta.send("w9")
    (unknown,) = beta.last
    spawn(alpha, name="w9")
    world.settle()
    beta.send("w9")
    assert summarise(beta.last) == ["fail 3 no-such-recipient"]
    (starting,) = beta.last
    assert isinstance(unknown, do.Fail)
    assert isinstance(starting, do.Fail)
    assert "w9" in starting.message
    assert starting.message != unknown.message
    assert not beta.gateway.roster.knows(spawned(beta))


# --- deferred initial prompts


def prompt_id(host: Host, spawn_id: MsgId) -> MsgId:
    return next(row.msg_id for row in host.outbox.values() if row.kind == Kind.SEND and row.msg_id != spawn_id)


def test_deferred_prompt_survives_a_restart() -> None:
    world, alpha, beta = hosts()
    spawn(alpha, brief=b"count the tests")
    world.settle()
    alpha.start()
    alpha.open()
    ready(beta)
    world.settle()
    assert [beta.bodies[one.row.key] for one in beta.deliveries] == [b"count the tests"]
    assert not alpha.jobs


def test_prompt_survives_a_crash_before_the_broker_has_it() -> None:
    world, alpha, beta = hosts()
    spawn(alpha, brief=b"count the tests")
    world.settle()
    ready(beta)
    for publish in beta.pop_publishes():
        world.route(beta, publish)
    assert Kind.SEND in [publish.envelope.kind for publish in alpha.pop_publishes()]
    alpha.start()
    alpha.open()
    world.settle()
    assert [beta.bodies[one.row.key] for one in beta.deliveries] == [b"count the tests"]


def test_prompt_survives_a_store_failure_at_its_release() -> None:
    world, alpha, beta = hosts()
    spawn(alpha, brief=b"count the tests")
    world.settle()
    ready(beta)
    (receipt,) = (beta.signed(each) for each in beta.pop_publishes() if each.envelope.kind in RECEIPT_KINDS)
    writes = [action for action in alpha.receive(receipt) if isinstance(action, do.StoreAction)]
    (prompt,) = (each for each in alpha.pop_publishes() if each.envelope.kind == Kind.SEND)
    alpha.run(ev.StoreFailed("full", tuple(reversed(writes)), ()), ev.PublishNotWritten(prompt.id, "store", "full"))
    alpha.run(ev.StoreRecovered())
    alpha.open()
    alpha.receive(receipt)
    world.settle()
    assert [beta.bodies[one.row.key] for one in beta.deliveries] == [b"count the tests"]


def test_prompt_fails_if_a_restart_lost_the_request() -> None:
    world, alpha, beta = hosts()
    request = spawn(alpha, brief=b"count the tests")
    alpha.out.clear()
    alpha.start()
    alpha.open()
    for _ in range(12):
        beta.wait(0)
        world.settle()
        alpha.wait(60)
    assert alpha.sent_state(prompt_id(alpha, request)) == "failed(spawn-failed)"
    assert not alpha.jobs


def test_restart_fails_the_prompt_of_an_earlier_release() -> None:
    world, alpha, beta = hosts()
    request = spawn(alpha, brief=b"count the tests")
    world.settle()
    prompt = prompt_id(alpha, request)
    alpha.jobs.clear()
    alpha.start()
    assert alpha.sent_state(prompt) == "failed(spawn-interrupted)"
    alpha.open()
    ready(beta)
    world.settle()
    assert alpha.sent_state(request) == "ready"
    assert alpha.sent_state(prompt) == "failed(spawn-interrupted)"


def test_prompt_fails_when_spawn_is_stopped_or_rejected() -> None:
    world, alpha, beta = hosts()
    request = spawn(alpha, brief=b"x")
    world.settle()
    beta.receive(signed_stop(alpha, beta, spawned(beta)))
    world.settle()
    assert alpha.sent(prompt_id(alpha, request)).detail == "stopped"
    local = spawn(beta, profile="nothing", brief=b"y", new="n2")
    assert beta.sent_state(local) == "failed(spawn: no-such-profile)"
    assert beta.sent(prompt_id(beta, local)).detail == "spawn: no-such-profile"


def test_recalled_prompt_is_not_sent() -> None:
    world, alpha, beta = hosts()
    request = spawn(alpha, brief=b"x")
    world.settle()
    prompt = prompt_id(alpha, request)
    alpha.cancel(prompt)
    assert alpha.sent_state(prompt) == "recalled"
    ready(beta)
    world.settle()
    assert alpha.sent_state(prompt) == "recalled"
    assert beta.deliveries == []


# --- refusals and admission


@pytest.mark.parametrize(
    ("how", "reason"),
    [
        ({"profile": "other"}, "not-authorised"),
        ({"profile": "nothing-known"}, "not-authorised"),
        ({"spawn_id": "stranger"}, "wrong-host"),
    ],
)
def test_unauthorised_or_misaddressed_spawn_is_refused_and_not_stored(how: dict[str, str], reason: str) -> None:
    _world, alpha, beta = hosts()
    fields: dict[str, object] = dict(how)
    if "spawn_id" in how:
        fields["spawn_id"] = alpha.gid("lead")
    actions = beta.receive(signed_spawn(alpha, beta, **fields))  # type: ignore[arg-type]
    assert refusal_reason(actions) == reason
    assert summarise(actions)[-2:] == ["publish FAILED alpha", "reject"]
    assert beta.spawns == {}
    assert "launch" not in summarise(actions)


def test_spawn_without_any_spawn_grant_is_refused() -> None:
    _, alpha, beta = hosts("stop")
    assert refusal_reason(beta.receive(signed_spawn(alpha, beta))) == "not-authorised"


def test_existing_gid_is_refused_as_spawn_id() -> None:
    _, alpha, beta = hosts()
    assert refusal_reason(beta.receive(signed_spawn(alpha, beta, new="worker"))) == "conflict"
    assert refusal_reason(beta.receive(signed_spawn(alpha, beta, new="human"))) == "conflict"


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"name": "worker"}, "spawn: name"),
        ({"name": "Not A Name"}, "spawn: name"),
        ({"groups": ("#",)}, "spawn: group"),
        ({"depth": 32}, "spawn: depth"),
    ],
)
def test_invalid_spawn_fails_with_reason(fields: dict[str, object], reason: str) -> None:
    _, alpha, beta = hosts()
    actions = beta.receive(signed_spawn(alpha, beta, **fields))  # type: ignore[arg-type]
    assert summarise(actions) == ["commit waiting", f"record failed({reason}) owed", "ack", "publish FAILED alpha"]
    (receipt,) = beta.pop_publishes()
    assert Failed.from_bytes(receipt.body).reason == reason
    assert beta.spawns == {}


def test_unknown_profile_error_lists_available_profiles() -> None:
    _, alpha, beta = hosts("spawn:nothing")
    beta.receive(signed_spawn(alpha, beta, profile="nothing"))
    (receipt,) = beta.pop_publishes()
    body = Failed.from_bytes(receipt.body)
    assert body.reason == "spawn: no-such-profile"
    assert "coder, other" in body.detail


def test_unannounced_profile_fails_without_sending_request() -> None:
    _, alpha, _ = hosts()
    spawn(alpha, profile="codr")
    assert summarise(alpha.last) == ["fail 3 no-such-profile"]
    assert alpha.pop_publishes() == []


def test_worker_cannot_spawn_or_stop() -> None:
    _, _, beta = hosts()
    beta.run(AttachRequested(beta.call(), agent("hand", "beta", role="worker")))
    spawn(beta, to="beta", sender="hand")
    assert summarise(beta.last) == ["fail 3 not-allowed"]
    stop(beta, beta.gid("worker"), sender="hand")
    assert summarise(beta.last) == ["fail 3 not-allowed"]
    assert beta.spawns == {}


def test_spawn_on_unresponsive_host_fails_immediately() -> None:
    _, alpha, _ = hosts()
    alpha.clock.advance(60)
    spawn(alpha)
    assert summarise(alpha.last) == ["fail 8 host-silent"]


def test_concurrent_spawns_beyond_profile_limit_fail() -> None:
    world, alpha, beta = hosts()
    ids = [spawn(alpha, new=f"n{number}") for number in range(30)]
    world.settle()
    outcomes = [alpha.sent_state(msg_id) for msg_id in ids]
    assert outcomes.count("confirmed") == 2
    assert outcomes.count("failed(spawn: max)") == 28
    assert len(beta.gateway.roster.starting) == 2
    names = sorted(entity.name for entity in beta.gateway.roster.starting.values())
    assert names == ["coder", "coder-2"]


def test_exited_agent_does_not_count_towards_profile_limit() -> None:
    world, alpha, beta = hosts()
    for number in (1, 2):
        spawn(alpha, new=f"n{number}")
        world.settle()
        ready(beta, f"n{number}")
    beta.run(ev.AgentSeen(spawned(beta, "n1"), "away"))
    msg_id = spawn(alpha, new="n3")
    world.settle()
    assert alpha.sent_state(msg_id) == "confirmed"


# --- launch failures


def test_readiness_timeout_is_reported_with_screen_contents() -> None:
    world, alpha, beta = hosts()
    msg_id = spawn(alpha, brief=b"never")
    world.settle()
    launched(beta)
    actions = beta.run(ev.SpawnFailed(spawned(beta), "limit", "not ready within 60 s; on its screen: licence?"))
    assert summarise(actions) == [
        "spawn ended(spawn: limit)",
        "drop agent",
        "record failed(spawn: limit) owed",
        "publish FAILED alpha",
    ]
    world.settle()
    assert alpha.sent_state(msg_id) == "failed(spawn: limit)"
    assert "licence?" in alpha.sent(msg_id).detail
    prompt = alpha.outbox[prompt_id(alpha, msg_id), spawned(beta)]
    assert (prompt.state, prompt.reason, prompt.detail) == ("failed", "spawn-failed", "spawn: limit")


@pytest.mark.parametrize("late", [ev.SpawnReady, lambda gid: ev.SpawnFailed(gid, "died"), ev.AgentEnded])
def test_launcher_events_for_ended_spawn_are_ignored(late: object) -> None:
    world, alpha, beta = hosts()
    spawn(alpha)
    world.settle()
    beta.run(ev.SpawnFailed(spawned(beta), "died"))
    beta.pop_publishes()
    assert [w for w in summarise(beta.run(late(spawned(beta)))) if not w.startswith("spawn ended")] == []  # type: ignore[operator]
    assert beta.gateway.spawns.rows[spawned(beta)].state is SpawnState.ENDED


# --- duplicates


def test_duplicate_request_only_resends_receipt() -> None:
    _world, alpha, beta = hosts()
    parsed = signed_spawn(alpha, beta)
    beta.receive(parsed)
    assert summarise(beta.receive(parsed)) == ["ack"]
    ready(beta)
    (first_receipt,) = [p for p in beta.pop_publishes() if p.envelope.kind == "OUTCOME"]
    beta.settle_publish(first_receipt)
    assert summarise(beta.receive(parsed)) == ["ack", "publish OUTCOME alpha ready"]
    assert len(beta.spawns) == 1


def test_duplicate_request_after_restart_launches_nothing() -> None:
    _world, alpha, beta = hosts()
    parsed = signed_spawn(alpha, beta)
    beta.receive(parsed)
    ready(beta)
    beta.start()
    beta.open()
    assert "launch" not in summarise(beta.receive(parsed))


def test_new_request_for_known_spawn_id_gets_stored_outcome() -> None:
    _, alpha, beta = hosts()
    beta.receive(signed_spawn(alpha, beta))
    second, third = signed_spawn(alpha, beta), signed_spawn(alpha, beta)
    assert "launch" not in summarise(beta.receive(second))
    ready(beta)
    assert control_state(beta, second.envelope.msg_id) == "ready"
    beta.receive(third)
    assert control_state(beta, third.envelope.msg_id) == "ready"


def test_failed_spawn_id_is_not_reused_after_restart() -> None:
    _world, alpha, beta = hosts()
    beta.receive(signed_spawn(alpha, beta))
    beta.run(ev.SpawnFailed(spawned(beta), "died", "it ended"))
    beta.start()
    beta.open()
    again = signed_spawn(alpha, beta)
    assert "launch" not in summarise(beta.receive(again))
    assert control_state(beta, again.envelope.msg_id) == "failed(spawn: died)"


# --- crashes and store failures


def crash(beta: Host) -> list[str]:
    """Restart beta without its default worker, and summarise the start-up actions."""
    beta.entities = {gid: e for gid, e in beta.entities.items() if e.name != "worker"}
    return [line for line in summarise(beta.start()) if not line.startswith("setting")]


def test_agent_missing_after_crash_is_reported_as_crashed_mid_spawn() -> None:
    world, alpha, beta = hosts()
    msg_id = spawn(alpha)
    world.settle()
    assert crash(beta)[-1] == "launch"
    (action,) = [a for a in beta.gateway.spawns.start(beta.clock.now) if isinstance(a, do.Launch)]
    assert action.again
    beta.open()
    beta.run(ev.SpawnFailed(spawned(beta), "crashed-mid-spawn", "the daemon ended"))
    world.settle()
    assert alpha.sent_state(msg_id) == "failed(crashed-mid-spawn)"


def test_agent_adopted_mid_spawn_becomes_ready() -> None:
    world, alpha, beta = hosts()
    msg_id = spawn(alpha)
    world.settle()
    launched(beta)
    assert crash(beta)[-1] == "launch"
    beta.open()
    beta.run(ev.SpawnReady(spawned(beta)))
    beta.run(ev.InboxBound(spawned(beta)))
    world.settle()
    assert alpha.sent_state(msg_id) == "ready"


def test_ready_receipt_is_sent_after_crash_once_inbox_opens() -> None:
    world, alpha, beta = hosts()
    msg_id = spawn(alpha)
    world.settle()
    ready(beta, bound=False)
    crash(beta)
    beta.open()
    assert alpha.sent_state(msg_id) == "confirmed"
    beta.run(ev.InboxBound(spawned(beta)))
    world.settle()
    assert alpha.sent_state(msg_id) == "ready"


def test_delivery_after_restart_waits_for_adoption() -> None:
    world, alpha, beta = hosts()
    spawn(alpha)
    world.settle()
    ready(beta)
    summary = crash(beta)
    assert "watch coder" not in summary
    assert summary[-1] == "launch"
    assert summarise(beta.run(ev.Adopted(spawned(beta), alive=True))) == ["watch coder"]


def test_agent_not_found_after_restart_is_away_and_keeps_inbox() -> None:
    world, alpha, beta = hosts()
    spawn(alpha)
    world.settle()
    ready(beta)
    crash(beta)
    assert summarise(beta.run(ev.Adopted(spawned(beta), alive=False))) == ["agent coder away"]
    assert spawned(beta) in beta.gateway.roster.entities


def test_spawn_is_rolled_back_on_store_failure() -> None:
    _world, alpha, beta = hosts()
    parsed = signed_spawn(alpha, beta)
    beta.store_broken = True
    beta.receive(parsed)
    assert beta.gateway.spawns.rows == {}
    assert beta.gateway.roster.starting == {}
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    assert "launch" in summarise(beta.receive(parsed))


def test_readiness_during_store_failure_is_reported_after_recovery() -> None:
    world, alpha, beta = hosts()
    msg_id = spawn(alpha)
    world.settle()
    launched(beta)
    beta.store_broken = True
    beta.run(ev.SpawnReady(spawned(beta)))
    beta.run(ev.SessionClosed(1, "store"))
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    beta.open()
    beta.run(ev.InboxBound(spawned(beta)))
    world.settle()
    assert alpha.sent_state(msg_id) == "ready"
    assert beta.spawns[spawned(beta)].state is SpawnState.READY


def test_ready_receipt_contains_agent_name() -> None:
    _, alpha, beta = hosts()
    beta.receive(signed_spawn(alpha, beta, name="w9"))
    ready(beta)
    (outcome,) = [p for p in beta.pop_publishes() if p.envelope.kind == "OUTCOME"]
    (entry,) = Outcome.from_bytes(outcome.body).fates
    assert (entry.state, entry.detail) == ("ready", "w9")


def test_spawn_without_receipt_is_unknown_until_host_returns() -> None:
    world, alpha, beta = hosts()
    msg_id = spawn(alpha)
    world.settle()
    beta.run(ev.SessionClosed(1, "gone"))
    alpha.wait(700)
    assert alpha.sent(msg_id).state == "unknown"
    assert alpha.sent(msg_id).reason == "no-receipt"
    assert not alpha.sent(msg_id).recalling
    beta.open()
    launched(beta)
    beta.run(ev.SpawnReady(spawned(beta)))
    beta.run(ev.InboxBound(spawned(beta)))
    world.settle()
    assert alpha.sent_state(msg_id) == "ready"


def test_recall_does_not_cancel_spawn_in_progress() -> None:
    _, alpha, beta = hosts()
    parsed = signed_spawn(alpha, beta)
    beta.receive(parsed)
    gateway = beta.gateway.settings.me.gid
    summary = summarise(
        beta.receive(signed_query(Kind.RECALL, alpha, beta, (parsed.envelope.msg_id, gateway, parsed.leaf)))
    )
    assert summary == ["publish OUTCOME alpha waiting", "ack"]
    ready(beta)
    assert control_state(beta, parsed.envelope.msg_id) == "ready"


def test_a_revocation_after_a_store_failure_ends_a_prompt_once():
    world, alpha, _ = hosts()
    spawn(alpha, brief=b"count the tests")
    world.settle()
    alpha.store_broken = True
    alpha.trust(fleet_of(("alpha", "beta"), revoked=["beta"], rev=2))
    alpha.store_broken = False
    records = [action.row for action in alpha.run(ev.StoreRecovered()) if isinstance(action, do.RecordSent)]
    assert [row.state for row in records if row.kind == Kind.SEND] == ["failed"]
