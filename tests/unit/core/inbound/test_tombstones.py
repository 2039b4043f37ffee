"""A message that is superseded before it arrives is never delivered."""

import msgspec

from fleettrio.core.model import actions as do
from fleettrio.ids import MsgId
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import Host, World, pair, summarise
from tests.support.core.messages import send_task, signed_query, signed_send

DAY_S = 86_400


def in_transit(alpha: Host) -> tuple[MsgId, Parsed]:
    """Send a message from alpha without delivering it to beta."""
    msg_id = alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish)
    return msg_id, alpha.signed(publish)


def superseded_in_transit() -> tuple[World, Host, Host, MsgId, MsgId, Parsed]:
    """Deliver a superseding message to beta while the older one is still in transit."""
    world, alpha, beta = pair()
    older, parsed = in_transit(alpha)
    newer, _ = send_task(alpha, beta, supersedes=older)
    return world, alpha, beta, older, newer, parsed


def test_late_message_is_superseded_acknowledged_and_reported() -> None:
    world, alpha, beta, older, newer, parsed = superseded_in_transit()
    beta.pop_publishes()
    assert summarise(beta.receive(parsed)) == ["record superseded owed", "ack", "publish OUTCOME alpha superseded"]
    world.settle()
    assert alpha.sent_state(older) == "superseded"
    assert alpha.sent(older).detail == f"by {newer[-8:]}"
    beta.inject(newer, "worker")
    assert [msg_id for msg_id, _ in beta.injected] == [newer]


def test_tombstone_survives_restart() -> None:
    world, alpha, beta, older, _, parsed = superseded_in_transit()
    beta.start()
    beta.open()
    beta.receive(parsed)
    assert beta.state(older, "worker") == "superseded"
    assert summarise(beta.receive(parsed)) == ["ack"]
    world.settle()
    assert alpha.sent_state(older) == "superseded"


def test_duplicate_late_message_is_reported_once() -> None:
    _, _, beta, older, _, parsed = superseded_in_transit()
    actions = summarise(beta.run(beta.arrival(parsed), beta.arrival(parsed)))
    assert [action for action in actions if action.startswith(("record", "publish OUTCOME", "ack"))] == [
        "record superseded owed",
        "ack",
        "ack",
        "publish OUTCOME alpha superseded",
    ]
    assert beta.state(older, "worker") == "superseded"


def test_tombstone_from_another_sender_has_no_effect() -> None:
    _, alpha, beta = pair()
    older, parsed = in_transit(alpha)
    newer, _ = send_task(alpha, beta, sender="lead", supersedes=older)
    beta.receive(parsed)
    assert beta.state(older, "worker") == "waiting"
    assert beta.bodies[older, beta.gid("worker")] == b"do it"
    for msg_id in (newer, older):
        beta.inject(msg_id, "worker")
    assert [msg_id for msg_id, _ in beta.injected] == [newer, older]


def test_delivered_message_is_not_superseded() -> None:
    world, alpha, beta = pair()
    older, _ = send_task(alpha, beta)
    beta.inject(older, "worker")
    world.settle()
    beta.start()
    beta.open()
    send_task(alpha, beta, supersedes=older)
    assert beta.state(older, "worker") == "injected"


def test_superseded_offer_becomes_unconfirmed_when_lease_ends() -> None:
    world, alpha, beta = pair()
    older = beta.send("lead@alpha", sender="worker")
    world.settle()
    alpha.pull("lead")
    beta.send("lead@alpha", sender="worker", supersedes=older)
    world.settle()
    assert alpha.state(older, "lead") == "offered"
    alpha.wait(121)
    assert alpha.state(older, "lead") == "unconfirmed(offered)"


def test_sender_can_recall_tombstoned_message() -> None:
    _, alpha, beta, older, _, parsed = superseded_in_transit()
    leaf = alpha.sent(older).leaf
    actions = summarise(beta.receive(signed_query(Kind.RECALL, alpha, beta, (older, beta.gid("worker"), leaf))))
    assert "publish OUTCOME alpha recalled" in actions
    assert summarise(beta.receive(parsed)) == ["ack"]


def test_recall_from_another_host_leaves_tombstone_intact() -> None:
    world = World("alpha", "beta", "gamma")
    world.open()
    alpha, beta, gamma = world.hosts
    for host in world.hosts:
        host.pop_publishes()
    older, parsed = in_transit(alpha)
    send_task(alpha, beta, supersedes=older)
    beta.receive(signed_query(Kind.RECALL, gamma, beta, (older, beta.gid("worker"), alpha.sent(older).leaf)))
    beta.receive(parsed)
    assert beta.state(older, "worker") == "superseded"


def test_tombstone_lifetime_is_capped_at_message_lifetime() -> None:
    _, alpha, beta = pair()
    from_the_future = MsgId("ffffffff-ffff-7fff-bfff-ffffffffffff")
    send_task(alpha, beta, supersedes=from_the_future)
    row = beta.row(from_the_future, "worker")
    assert row.expires_at <= beta.clock.wall + 14 * DAY_S * 1000
    long_ago = MsgId("00000000-0001-7000-8000-000000000000")
    send_task(alpha, beta, supersedes=long_ago)
    assert (long_ago, beta.gid("worker")) not in beta.ledger


def test_tombstone_survives_failed_write_of_late_message() -> None:
    _, _, beta, older, _, parsed = superseded_in_transit()
    beta.store_broken = True
    beta.receive(parsed)
    assert beta.row(older, "worker").leaf == b""  # the tombstone is unchanged
    beta.store_broken = False
    beta.wait(6)
    beta.start()
    beta.open()
    beta.receive(parsed)
    assert beta.state(older, "worker") == "superseded"


def test_message_cannot_supersede_itself() -> None:
    _, alpha, beta = pair()
    first = signed_send(alpha, "human", beta.gid("worker"))
    own = alpha.sign(msgspec.structs.replace(first.envelope, supersedes=first.envelope.msg_id), b"me")
    beta.receive(own)
    assert beta.state(first.envelope.msg_id, "worker") == "waiting"
    assert [a for a in beta.deliveries if isinstance(a, do.Reserve)]
