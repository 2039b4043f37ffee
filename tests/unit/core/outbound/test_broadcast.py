"""A broadcast is one message to a group, with a separate outcome for each member."""

from collections.abc import Sequence

import msgspec
import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Accepted, WaitResult
from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.model.rows import Entity
from fleettrio.core.model.settings import InboxLimits
from fleettrio.core.state.ledger import queue_owner
from fleettrio.ids import MsgId
from tests.support.core.builders import Host, World, agent, fleet_of, gid_of, summarise
from tests.support.core.messages import failed


def fleet_with_groups(**options: object) -> tuple[World, Host, Host]:
    """Return alpha with `lead` (pull) and `near`, and beta with `worker`, `ui` (in group ui) and `puller` (pull)."""
    world = World("alpha", "beta", **options)  # type: ignore[arg-type]
    alpha, beta = world.hosts
    attach(alpha, agent("near", "alpha"))
    attach(beta, agent("ui", "beta", groups=("ui",)))
    attach(beta, agent("puller", "beta", takes="pull", transport="pull"))
    world.open()
    for host in world.hosts:
        host.wait(2)
    world.settle()
    return world, alpha, beta


def attach(host: Host, entity: Entity) -> list[do.Action]:
    return host.run(AttachRequested(host.call(), entity))


def outcomes(host: Host, msg_id: MsgId) -> dict[str, str]:
    """Return the sender's status for each member by address, and for the parent row by routing key."""
    names = {
        gid_of(name, h): f"{name}@{h}"
        for h in ("alpha", "beta")
        for name in ("near", "worker", "ui", "puller", "lead", "late")
    }
    rows = [host.gateway.outbox.get(key) or row for key, row in host.outbox.items() if key[0] == msg_id]
    return {
        row.to if row.is_head else names[row.gid]: f"{row.state}({row.reason})" if row.reason else str(row.state)
        for row in rows
    }


def publishes(actions: Sequence[do.Action]) -> list[do.Publish]:
    return [action for action in actions if isinstance(action, do.Publish)]


def test_one_publish_reaches_every_push_entity_with_separate_outcomes() -> None:
    world, alpha, beta = fleet_with_groups()
    msg_id = alpha.broadcast()
    assert [(p.envelope.to, p.mandatory, len(p.sent)) for p in publishes(alpha.last)] == [("broadcast.all", False, 3)]
    world.settle()
    for host, name in ((alpha, "near"), (beta, "worker"), (beta, "ui")):
        host.inject(msg_id, name)
    world.settle()
    assert outcomes(alpha, msg_id) == {
        "broadcast.all": "done",
        "near@alpha": "injected",
        "worker@beta": "injected",
        "ui@beta": "injected",
    }


def test_all_rows_are_recorded_before_publish_and_share_one_leaf() -> None:
    _, alpha, _ = fleet_with_groups()
    msg_id = alpha.broadcast()
    rows = [row for key, row in alpha.outbox.items() if key[0] == msg_id]
    assert len(rows) == 4
    assert len({row.leaf for row in rows}) == 1
    actions = summarise(alpha.last)
    assert actions.index("publish BROADCAST") > max(i for i, action in enumerate(actions) if action.startswith("sent "))


def test_group_broadcast_reaches_only_members() -> None:
    world, alpha, beta = fleet_with_groups()
    msg_id = alpha.broadcast("ui")
    world.settle()
    assert outcomes(alpha, msg_id) == {"broadcast.ui": "done", "ui@beta": "confirmed"}
    assert (msg_id, beta.gid("worker")) not in beta.ledger


def test_pull_client_receives_broadcasts_if_it_opts_in() -> None:
    world, alpha, beta = fleet_with_groups()
    attach(beta, agent("puller", "beta", takes="pull", transport="pull", groups=("all",)))
    beta.wait(2)
    world.settle()
    msg_id = alpha.broadcast()
    world.settle()
    assert outcomes(alpha, msg_id)["puller@beta"] == "held"


def test_broadcast_to_empty_group_is_still_published() -> None:
    world, alpha, _ = fleet_with_groups()
    msg_id = alpha.broadcast("nobody")
    world.settle()
    assert outcomes(alpha, msg_id) == {"broadcast.nobody": "done"}
    (result,) = [r for r in alpha.results.values() if isinstance(r, Accepted) and r.rows[0].msg_id == msg_id]
    assert [row.is_head for row in result.rows] == [True]


def test_brokers_copy_for_local_member_is_dropped_as_duplicate() -> None:
    _, alpha, _ = fleet_with_groups()
    msg_id = alpha.broadcast()
    (publish,) = publishes(alpha.pop_publishes())
    alpha.write_publish(publish)
    near = alpha.gateway.roster.by_name("near")
    assert near is not None
    assert summarise(alpha.receive(alpha.signed(publish), queue_owner(near))) == ["ack"]
    assert alpha.deliveries[-1].row.msg_id == msg_id


def test_sender_receives_no_copy() -> None:
    world, _, beta = fleet_with_groups()
    msg_id = beta.broadcast(sender="ui")
    world.settle()
    assert (msg_id, beta.gid("ui")) not in beta.ledger
    assert set(outcomes(beta, msg_id)) == {"broadcast.all", "worker@beta", "near@alpha"}


def test_broker_outage_fails_only_remote_members() -> None:
    _, alpha, _ = fleet_with_groups()
    alpha.run(ev.SessionClosed(1, "gone"))
    msg_id = alpha.broadcast()
    assert publishes(alpha.last) == []
    alpha.inject(msg_id, "near")
    assert outcomes(alpha, msg_id) == {
        "broadcast.all": "failed(broker-unreachable)",
        "near@alpha": "injected",
        "worker@beta": "failed(broker-unreachable)",
        "ui@beta": "failed(broker-unreachable)",
    }


def test_nack_is_partial_and_triggers_query() -> None:
    world, alpha, beta = fleet_with_groups()
    msg_id = alpha.broadcast()
    (publish,) = publishes(alpha.pop_publishes())
    alpha.write_publish(publish)
    beta.receive(alpha.signed(publish), beta.owners(publish.envelope)[0])
    alpha.settle_publish(publish, "nacked")
    assert {outcome for name, outcome in outcomes(alpha, msg_id).items() if "beta" in name} == {
        "outcome-unknown(partly)"
    }
    actions = summarise(alpha.wait(3))
    assert "publish QUERY beta" in actions
    world.settle()
    beta.inject(msg_id, "worker")
    world.settle()
    assert outcomes(alpha, msg_id)["worker@beta"] == "injected"
    assert outcomes(alpha, msg_id)["ui@beta"] == "outcome-unknown(partly)"


def retry(host: Host, msg_id: MsgId) -> None:
    rows = tuple(row for key, row in host.outbox.items() if key[0] == msg_id)
    host.run(ask.BroadcastRetryRequested(host.call(), rows, b"hear"))


def test_retry_without_a_broker_fails_no_member_that_the_first_attempt_may_reach() -> None:
    _, alpha, _ = fleet_with_groups()
    msg_id = alpha.broadcast("ui")
    alpha.write_publish(*publishes(alpha.last))
    alpha.run(ev.SessionClosed(1, "cut"))
    retry(alpha, msg_id)
    assert set(outcomes(alpha, msg_id).values()) == {"outcome-unknown(other-copy)"}


def test_members_stay_open_if_a_retry_cannot_be_stored() -> None:
    _, alpha, _ = fleet_with_groups()
    msg_id = alpha.broadcast("ui")
    alpha.write_publish(*publishes(alpha.last))
    alpha.start()
    alpha.open()
    before = {key: row for key, row in alpha.gateway.outbox.rows.items() if key[0] == msg_id}
    alpha.store_broken = True
    retry(alpha, msg_id)
    assert len(before) == 2
    assert {key: alpha.gateway.outbox.rows.get(key) for key in before} == before
    assert [*alpha.results.values()][-1].reason == "store"


def test_retry_sends_a_copy_to_refused_and_waiting_members_too() -> None:
    world, alpha, beta = fleet_with_groups()
    msg_id = alpha.broadcast()
    (publish,) = publishes(alpha.pop_publishes())
    alpha.write_publish(publish)
    alpha.settle_publish(publish)

    def refuse(name: str) -> None:
        reason = "refused: not-authorised at beta"
        alpha.receive(failed(beta, alpha, msg_id, beta.gid(name), publish.sent[0].leaf, reason))

    refuse("worker")
    retry(alpha, msg_id)
    refuse("ui")  # of the first copy
    assert [outcomes(alpha, msg_id)[name] for name in ("worker@beta", "ui@beta")] == ["accepted", "unknown(other-copy)"]
    world.settle()
    for name in ("worker", "ui"):
        beta.inject(msg_id, name)
        world.settle()
        assert outcomes(alpha, msg_id)[f"{name}@beta"] == "injected"


def test_retry_resends_identical_bytes_for_missing_members() -> None:
    world, alpha, beta = fleet_with_groups()
    alpha.run(ev.SessionClosed(1, "gone"))
    msg_id = alpha.broadcast()
    alpha.inject(msg_id, "near")
    header = next(row.header for key, row in alpha.outbox.items() if key[0] == msg_id)
    alpha.open()
    rows = tuple(row for key, row in alpha.outbox.items() if key[0] == msg_id)
    alpha.run(ask.BroadcastRetryRequested(alpha.call(), rows, b"hear"))
    (publish,) = [p for p in alpha.out if p.envelope.kind == "BROADCAST"]
    assert alpha.signed(publish).header == header
    world.settle()
    beta.inject(msg_id, "worker")
    world.settle()
    assert outcomes(alpha, msg_id) == {
        "broadcast.all": "done",
        "near@alpha": "injected",
        "worker@beta": "injected",
        "ui@beta": "confirmed",
    }
    refused = alpha.call()
    final = tuple(
        msgspec.structs.replace(row, state=row.state) for key, row in alpha.outbox.items() if key[0] == msg_id
    )
    alpha.run(ask.BroadcastRetryRequested(refused, final, b"hear"))
    assert isinstance(alpha.results[refused], do.Fail)


def test_lost_link_leaves_outcome_unknown_until_reconciled() -> None:
    world, alpha, beta = fleet_with_groups()
    msg_id = alpha.broadcast()
    (publish,) = publishes(alpha.pop_publishes())
    alpha.write_publish(publish)
    alpha.run(ev.SessionClosed(1, "cut"))
    assert set(outcomes(alpha, msg_id).values()) == {"outcome-unknown(no-confirm)", "confirmed"}
    alpha.open()
    beta.run(ev.HeartbeatDue())
    world.settle()
    alpha.wait(60 * 62)
    beta.run(ev.HeartbeatDue())
    world.settle()
    assert {outcome for name, outcome in outcomes(alpha, msg_id).items() if "beta" in name} == {"recalled"}


def test_full_local_inbox_fails_alone_and_drops_brokers_copy() -> None:
    world, alpha, _ = fleet_with_groups(limits=InboxLimits(messages=1))
    alpha.send("near")
    msg_id = alpha.broadcast()
    world.settle()
    assert outcomes(alpha, msg_id)["near@alpha"] == "failed(inbox-full)"
    assert outcomes(alpha, msg_id)["worker@beta"] == "confirmed"
    assert alpha.state(msg_id, "near") == "failed(inbox-full)"


def test_full_remote_inbox_does_not_block_other_members() -> None:
    world, alpha, beta = fleet_with_groups(limits=InboxLimits(messages=1))
    alpha.send("worker@beta")
    world.settle()
    msg_id = alpha.broadcast()
    world.settle()
    beta.inject(msg_id, "ui")
    world.settle()
    assert outcomes(alpha, msg_id)["ui@beta"] == "injected"


def test_member_unknown_at_send_time_gets_late_row() -> None:
    world, alpha, beta = fleet_with_groups()
    attach(beta, agent("late", "beta"))
    msg_id = alpha.broadcast()
    world.settle()
    beta.wait(2)
    world.settle()
    beta.inject(msg_id, "late")
    world.settle()
    row = alpha.outbox[msg_id, beta.gid("late")]
    assert (row.late, str(row.state)) == (True, "injected")


def test_receipt_for_member_missing_from_roster_is_rejected() -> None:
    _, alpha, beta = fleet_with_groups()
    attach(beta, agent("late", "beta"))
    msg_id = alpha.broadcast()
    (publish,) = publishes(alpha.pop_publishes())
    alpha.write_publish(publish)
    beta.receive(alpha.signed(publish), queue_owner(agent("late", "beta")))
    beta.out.clear()
    beta.inject(msg_id, "late")
    (receipt,) = [p for p in beta.pop_publishes() if p.envelope.kind == "INJECTED"]
    actions = summarise(alpha.receive(beta.signed(receipt)))
    assert "note not-party injected" in actions
    assert (msg_id, beta.gid("late")) not in alpha.outbox


def test_a_worker_may_not_broadcast() -> None:
    _, _, beta = fleet_with_groups()
    attach(beta, agent("worker", "beta", role="worker"))
    msg_id = beta.broadcast(sender="worker")
    (refused,) = [r for r in beta.results.values() if isinstance(r, do.Fail)]
    assert refused.reason == "not-authorised"
    assert outcomes(beta, msg_id) == {}


def test_host_without_broadcast_grant_is_refused() -> None:
    world, alpha, beta = fleet_with_groups()
    fleet = fleet_of(["alpha", "beta"], rev=2)
    hosts = {**fleet.hosts}
    hosts[alpha.name] = msgspec.structs.replace(hosts[alpha.name], grants=frozenset({"send", "reply"}))
    beta.trust(msgspec.structs.replace(fleet, hosts=hosts))
    msg_id = alpha.broadcast()
    world.settle()
    assert outcomes(alpha, msg_id)["worker@beta"] == "failed(refused: not-authorised at beta)"


@pytest.mark.parametrize("group", ["#", "*", "a.b", "", "UI", "human", "x" * 33])
def test_invalid_group_name_is_rejected(group: str) -> None:
    _, alpha, _ = fleet_with_groups()
    alpha.broadcast(group)
    (refused,) = [r for r in alpha.results.values() if isinstance(r, do.Fail)]
    assert refused.reason == "bad-group"


def test_unbind_after_leaving_group_is_repeated_until_confirmed() -> None:
    world, alpha, beta = fleet_with_groups()
    (opened,) = [a for a in attach(beta, agent("ui", "beta")) if isinstance(a, do.OpenInbox)]
    assert (opened.owner.groups, opened.owner.left) == ((), ("broadcast.ui",))
    beta.wait(2)
    world.settle()
    beta.start()
    (opened,) = [a for a in beta.open() if isinstance(a, do.OpenInbox) and a.owner.gid == beta.gid("ui")]
    assert opened.owner.left == ("broadcast.ui",)
    beta.run(ev.InboxBound(beta.gid("ui"), opened.owner.left))
    assert beta.entities[beta.gid("ui")].left == ()
    world.settle()
    msg_id = alpha.broadcast("ui")
    world.settle()
    assert outcomes(alpha, msg_id) == {"broadcast.ui": "done"}


def test_broadcast_arriving_after_leaving_group_is_refused() -> None:
    world, alpha, beta = fleet_with_groups()
    msg_id = alpha.broadcast("ui")
    (publish,) = publishes(alpha.pop_publishes())
    alpha.write_publish(publish)
    attach(beta, agent("ui", "beta"))
    beta.receive(alpha.signed(publish), queue_owner(beta.entities[beta.gid("ui")]))
    world.settle()
    assert outcomes(alpha, msg_id)["ui@beta"] == "failed(refused: wrong-recipient at beta)"


def test_idempotency_key_ignores_membership_changes() -> None:
    world, alpha, beta = fleet_with_groups()
    msg_id = alpha.broadcast(key="k")
    world.settle()
    attach(beta, agent("late", "beta"))
    beta.wait(2)
    world.settle()
    alpha.broadcast(key="k")
    assert publishes(alpha.last) == []
    alpha.broadcast(key="k", body=b"other")
    assert [r.reason for r in alpha.results.values() if isinstance(r, do.Fail)] == ["key-conflict"]
    assert alpha.keys[alpha.gid("human"), "k"] == (msg_id,)


def test_wait_until_delivered_ends_when_every_member_has_an_outcome() -> None:
    world, alpha, beta = fleet_with_groups()
    msg_id = alpha.broadcast()
    world.settle()
    call = alpha.await_answer(msg_id, until="delivered")
    for host, name in ((alpha, "near"), (beta, "worker")):
        host.inject(msg_id, name)
    world.settle()
    assert call not in alpha.results
    alpha.wait(3601)
    beta.wait(0)
    world.settle()
    result = alpha.results[call]
    assert isinstance(result, WaitResult)
    states = sorted(str(row.state) for row in result.rows if not row.is_head)
    assert states == ["expired", "injected", "injected"]


def test_failed_store_write_leaves_no_broadcast_state() -> None:
    _, alpha, _ = fleet_with_groups()
    alpha.store_broken = True
    msg_id = alpha.broadcast()
    assert outcomes(alpha, msg_id) == {}
    assert [r.reason for r in alpha.results.values() if isinstance(r, do.Fail)] == ["store"]
    assert (msg_id, alpha.gid("near")) not in alpha.gateway.ledger.rows


def test_replies_to_a_broadcast_are_ordinary_replies() -> None:
    world, alpha, beta = fleet_with_groups()
    msg_id = alpha.broadcast(sender="lead", wants_reply=True)
    world.settle()
    for name in ("worker", "ui"):
        beta.inject(msg_id, name)
        beta.reply(msg_id, name)
    world.settle()
    answered = {row.gid for key, row in alpha.outbox.items() if key[0] == msg_id and row.answered_by}
    assert answered == {beta.gid("worker"), beta.gid("ui")}
    assert len(alpha.drain("lead")) == 2


def test_unconfirmed_broadcast_is_done_after_expiry() -> None:
    _, alpha, _ = fleet_with_groups()
    msg_id = alpha.broadcast("nobody")
    (publish,) = publishes(alpha.pop_publishes())
    alpha.write_publish(publish)
    alpha.run(ev.SessionClosed(1, "cut"))
    assert outcomes(alpha, msg_id) == {"broadcast.nobody": "outcome-unknown(no-confirm)"}
    alpha.wait(3600 + 31)
    assert outcomes(alpha, msg_id) == {"broadcast.nobody": "done(no-confirm)"}
    assert list(alpha.gateway.outbox.open_rows()) == []


def test_the_brokers_copy_is_not_injected_at_home_after_the_store_is_lost() -> None:
    world, alpha, _ = fleet_with_groups()
    msg_id = alpha.broadcast()
    (publish,) = publishes(alpha.last)
    alpha.inject(msg_id, "near")
    alpha.pop_publishes()
    world.clock.advance(1)
    alpha.ledger.clear()
    alpha.outbox.clear()
    alpha.store_created_at = alpha.clock.now.wall
    alpha.start()
    alpha.open()
    world.route(alpha, publish)
    assert alpha.state(msg_id, "near") == "unconfirmed(ledger-lost)"
