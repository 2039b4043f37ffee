"""A sender learns of a refusal whose report was lost while the hosts' fleet files differed."""

from __future__ import annotations

from types import SimpleNamespace

import msgspec
import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model.requests import RetryRequested
from fleettrio.core.receipts import refused_copies
from fleettrio.core.receipts.reconcile import REFUSED_DELAY_S
from fleettrio.daemon.broker.port import RawDelivery
from fleettrio.daemon.runtime.tasks.consume import Consumer
from fleettrio.ids import Tag
from fleettrio.wire.envelope import RECEIPT_KINDS, Kind
from fleettrio.wire.fleet import HostKey
from fleettrio.wire.sealing import SEALED_KINDS, Opener
from fleettrio.wire.signing import Signer
from tests.support.core.builders import FLEET, fleet_of, pair, seed_of
from tests.support.core.messages import signed_query

replace = msgspec.structs.replace
UNKNOWN_HOST = "failed(refused: unknown-host at beta)"


def sealed_copy(host):
    """Publish the pending message as the daemon does, and return the copy that the broker confirmed."""
    (publish,) = host.pop_publishes()
    copy = host.seal(publish.envelope, publish.body, host.gateway.encryption.readers(publish))
    host.run(ev.PublishWritten((publish.id,), (copy.leaf,)))
    host.settle_publish(publish)
    return copy


def restart(host):
    host.clock.advance(1)
    host.start()
    host.open()


def refused_before_a_crash(count=1):
    """Let beta refuse messages while it has an outdated fleet file, and crash before it has reported that."""
    world, alpha, beta = pair()
    beta.trust(fleet_of(("beta",)))
    copies = [alpha.send("worker@beta") and sealed_copy(alpha) for _ in range(count)]
    for copy in copies:
        beta.receive(copy)
    beta.trust(world.fleet)
    restart(beta)
    return world, alpha, beta, *copies


def query(world, alpha, beta, msg_id):
    row = alpha.sent(msg_id)
    beta.receive(signed_query(Kind.QUERY, alpha, beta, (*row.key, row.leaf)))
    world.settle()
    return alpha.sent_state(msg_id)


def test_sender_learns_of_a_replaced_hosts_refusal_once_it_has_the_fleet_file():
    world, alpha, beta = pair()
    beta.signer = Signer(FLEET, beta.name, 1_000, seed_of("new machine"))
    beta.verifier.opener = Opener([seed_of("new machine")])
    entry = replace(world.fleet.hosts["beta"], keys=(HostKey(beta.name, 1_000, beta.signer.public_key),))
    replaced = replace(world.fleet, rev=2, hosts={**world.fleet.hosts, "beta": entry})
    beta.trust(replaced)
    restart(beta)
    beta.gateway.settings.me.switch_key(1_000)
    beta.pop_publishes()
    msg_id = alpha.send("worker@beta")
    beta.receive(sealed_copy(alpha))
    world.settle()
    assert (alpha.sent_state(msg_id), alpha.gateway.refusal_counts) == ("confirmed", {"key-generation": 1})
    alpha.trust(replaced)
    beta.run(ev.HeartbeatDue())
    world.settle()
    assert alpha.sent_state(msg_id) == "failed(refused: undecryptable at beta)"


def test_sender_queries_once_after_it_has_refused_receipts():
    world, alpha, beta = pair()
    beta.sealed_kinds = SEALED_KINDS
    msg_id = alpha.send("worker@beta")
    beta.receive(sealed_copy(alpha))
    beta.inject(msg_id, "worker")
    beta.wait(1)
    [receipt] = [one for one in beta.pop_publishes() if one.envelope.kind in RECEIPT_KINDS]
    beta.settle_publish(receipt)
    opener, alpha.verifier.opener = alpha.verifier.opener, Opener([seed_of("another key")])
    for _ in range(3):
        alpha.receive(beta.signed(receipt))
    alpha.verifier.opener = opener
    assert alpha.gateway.refusal_counts == {"undecryptable": 3}
    alpha.wait(REFUSED_DELAY_S + 1)
    [asked] = [one for one in alpha.pop_publishes() if one.envelope.kind == Kind.QUERY]
    world.route(alpha, asked)
    world.settle()
    assert alpha.sent_state(msg_id) == "injected"


def test_sender_learns_of_a_refusal_whose_report_was_lost_in_a_crash():
    world, alpha, beta, copy = refused_before_a_crash()
    beta.run(ev.HeartbeatDue())
    world.settle()
    assert alpha.sent_state(copy.envelope.msg_id) == UNKNOWN_HOST


def test_repeated_refusal_does_not_fail_a_retry():
    world, alpha, beta, copy = refused_before_a_crash()
    msg_id = copy.envelope.msg_id
    assert query(world, alpha, beta, msg_id) == UNKNOWN_HOST
    alpha.run(RetryRequested(alpha.call(), alpha.sent(msg_id), b"do it"))
    retry = sealed_copy(alpha)
    restart(alpha)
    assert query(world, alpha, beta, msg_id) == "confirmed"
    beta.receive(retry)
    beta.inject(msg_id, "worker")
    world.settle()
    assert alpha.sent_state(msg_id) == "injected"


def test_refusal_is_not_repeated_once_the_dead_letter_was_accepted():
    world, alpha, beta, copy = refused_before_a_crash()
    beta.receive(copy)
    assert query(world, alpha, beta, copy.envelope.msg_id) == "confirmed"


def test_only_the_latest_refusals_are_stored(monkeypatch):
    monkeypatch.setattr(refused_copies, "MAX_COPIES", 2)
    world, alpha, beta, *copies = refused_before_a_crash(3)
    assert len(refused_copies.stored_copies(beta.settings)) == 2
    states = [query(world, alpha, beta, copy.envelope.msg_id) for copy in copies]
    assert states == ["confirmed", UNKNOWN_HOST, UNKNOWN_HOST]


@pytest.mark.parametrize(
    ("is_retry", "is_redelivered", "is_accepted"),
    [(False, True, False), (False, False, True), (True, True, True)],
    ids=["redelivery", "dlq-retry", "redelivered-retry"],
)
async def test_only_a_redelivery_of_the_refused_copy_is_refused_again(is_retry, is_redelivered, is_accepted):
    world, alpha, beta, copy = refused_before_a_crash()
    msg_id = copy.envelope.msg_id
    assert query(world, alpha, beta, msg_id) == UNKNOWN_HOST
    if is_retry:
        alpha.run(RetryRequested(alpha.call(), alpha.sent(msg_id), b"do it"))
        copy = sealed_copy(alpha)

    async def lookup_inbox(keys):
        return [beta.ledger.get(key) for key in keys]

    async def handle(*events):
        beta.run(*events)

    realm = SimpleNamespace(
        gateway=beta.gateway,
        clock=SimpleNamespace(now=lambda: beta.clock.now),
        store=SimpleNamespace(lookup_inbox=lookup_inbox),
        may_consume=True,
        readiness_events=lambda _: [],
        handle=handle,
    )
    raw = RawDelivery(
        tag=Tag(1, 1, 99),
        queue="inbox",
        exchange="",
        routing_key="",
        redelivered=is_redelivered,
        headers=copy.headers,
        body=copy.body,
    )
    await Consumer(realm, lambda _: beta.owner(copy.envelope), beta.verifier, 2**18).handle_batch([raw])
    assert bool(beta.deliveries) is is_accepted
    assert beta.gateway.refusal_counts == ({} if is_accepted else {"unknown-host": 1})
    assert not beta.gateway.roster.peers["alpha"].we_refuse
