"""A refusal stands against duplicates, and its sender learns of it even if the first report was lost."""

from types import SimpleNamespace

import msgspec
import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model.actions import Inject
from fleettrio.core.model.envelopes import control
from fleettrio.core.model.requests import RetryRequested
from fleettrio.core.receipts import refused_copies
from fleettrio.core.receipts.reconcile import REFUSED_DELAY_S
from fleettrio.core.receipts.refused_copies import RETRY_MARK
from fleettrio.daemon.broker.port import RawDelivery
from fleettrio.daemon.fleet.consume import Consumer
from fleettrio.ids import BRIDGE_EPOCH, Tag
from fleettrio.wire.bodies import Question, QuestionItem
from fleettrio.wire.envelope import RECEIPT_KINDS, Kind
from fleettrio.wire.fleet import HostKey
from fleettrio.wire.headers import read_header_table, table_for
from fleettrio.wire.sealing import SEALED_KINDS, Opener
from fleettrio.wire.signing import Signer
from tests.support.broker_model.message import encode_table
from tests.support.core.builders import FLEET, World, fleet_of, pair, seed_of
from tests.support.core.leads import leads_fleet, route_between, two_leads
from tests.support.core.messages import signed_query
from tests.support.core.spawning import hosts, signed_spawn

replace = msgspec.structs.replace
UNKNOWN_HOST = "failed(refused: unknown-host at beta)"
UNDECRYPTABLE = "failed(refused: undecryptable at beta)"


def sealed_copy(host, result="confirmed"):
    """Publish the pending message as the daemon does, and return the copy that the broker received."""
    (publish,) = host.pop_publishes()
    copy = host.seal(publish.envelope, publish.body, host.gateway.encryption.readers(publish))
    host.run(ev.PublishWritten((publish.id,), (copy.leaf,)))
    host.settle_publish(publish, result)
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


async def consume(host, copy, *, is_redelivered=False, epoch=1, **headers):
    """Pass a copy through the daemon's consumer, with these changes to its header table."""

    async def lookup_inbox(keys):
        return [host.ledger.get(key) for key in keys]

    async def handle(*events):
        host.run(*events)

    realm = SimpleNamespace(
        gateway=host.gateway,
        clock=SimpleNamespace(now=lambda: host.clock.now),
        store=SimpleNamespace(lookup_inbox=lookup_inbox),
        may_consume=True,
        is_control_request=host.gateway.is_control_request,
        readiness_events=lambda _: [],
        handle=handle,
    )
    table = table_for(copy.header, copy.sig, copy.proof) | headers
    raw = RawDelivery(
        tag=Tag(epoch, 1, 99),
        queue="inbox",
        exchange="",
        routing_key="",
        redelivered=is_redelivered,
        headers=read_header_table(encode_table(table)),
        body=copy.body,
    )
    await Consumer(realm, lambda _: host.owner(copy.envelope), host.verifier, 2**18).handle_batch([raw])


@pytest.mark.parametrize(
    ("arrival", "is_accepted"),
    [
        pytest.param({}, False, id="duplicate"),
        pytest.param({"dead": RETRY_MARK}, True, id="dlq-retry"),
        pytest.param({"dead": RETRY_MARK, "is_redelivered": True}, False, id="redelivered-dlq-retry"),
        pytest.param({"epoch": BRIDGE_EPOCH}, False, id="bridge"),
    ],
)
async def test_a_refused_copy_is_refused_again_unless_it_is_a_retry(arrival, is_accepted):
    world, alpha, beta, copy = refused_before_a_crash()
    assert query(world, alpha, beta, copy.envelope.msg_id) == UNKNOWN_HOST
    peers = beta.gateway.roster.peers
    await consume(beta, copy, **arrival)
    assert bool(beta.deliveries) is is_accepted
    assert beta.gateway.refusal_counts == ({} if is_accepted else {"unknown-host": 1})
    assert not peers["alpha"].we_refuse


async def test_the_senders_retry_is_accepted_even_if_it_is_redelivered():
    world, alpha, beta, copy = refused_before_a_crash()
    msg_id = copy.envelope.msg_id
    assert query(world, alpha, beta, msg_id) == UNKNOWN_HOST
    alpha.run(RetryRequested(alpha.call(), alpha.sent(msg_id), b"do it"))
    await consume(beta, sealed_copy(alpha), is_redelivered=True)
    assert beta.deliveries


@pytest.mark.parametrize("change", [{"sig": bytes(64)}, {"CC": ["other"]}], ids=["signature", "cc"])
async def test_the_refusal_of_an_altered_copy_does_not_block_the_original(change):
    _, alpha, beta = pair()
    alpha.send("worker@beta")
    copy = sealed_copy(alpha)
    await consume(beta, copy, **change)
    assert not beta.deliveries
    await consume(beta, copy)
    assert beta.deliveries


async def test_a_refused_control_request_does_not_run_once_it_is_granted():
    _, alpha, beta = hosts("stop")
    request = signed_spawn(alpha, beta)
    await consume(beta, request)
    beta.trust(fleet_of(("alpha", "beta"), rev=2, grants={"alpha": ["spawn:coder"]}))
    await consume(beta, request, is_redelivered=True)
    assert beta.gateway.refusal_counts == {"not-authorised": 2}


def test_a_message_with_two_refused_copies_shows_the_refusal_and_its_retry_arrives_once():
    world, alpha, beta = pair()
    opener, beta.verifier.opener = beta.verifier.opener, Opener([seed_of("another key")])
    msg_id = alpha.send("worker@beta")
    first = sealed_copy(alpha, "outcome-unknown")

    def retry():
        alpha.run(RetryRequested(alpha.call(), alpha.sent(msg_id), b"do it"))
        return sealed_copy(alpha)

    for copy in (first, retry()):
        beta.receive(copy)
        world.settle()
    assert alpha.sent_state(msg_id) == "unknown(other-copy)"
    assert alpha.sent(msg_id).detail.startswith("refused: undecryptable at beta")
    beta.verifier.opener = opener
    beta.receive(retry())
    beta.inject(msg_id, "worker")
    world.settle()
    assert alpha.sent_state(msg_id) == "injected"
    assert sum(isinstance(each, Inject) for each in beta.deliveries) == 1


async def test_no_refusal_is_forgotten_for_a_later_one(monkeypatch):
    """The report of one that finds no room leaves the outcome unknown."""
    monkeypatch.setattr(refused_copies, "MAX_COPIES", 4)
    world, alpha, beta = pair()
    opener, beta.verifier.opener = beta.verifier.opener, Opener([seed_of("another key")])

    def refuse(**fields):
        msg_id, copy = alpha.send("worker@beta", **fields), sealed_copy(alpha)
        beta.receive(copy)
        world.settle()
        return copy, alpha.sent_state(msg_id)

    copies, states = zip(refuse(), *(refuse(expires_in_ms=10_000) for _ in range(4)), strict=True)
    assert states == (*[UNDECRYPTABLE] * 4, "unknown(other-copy)")
    world.clock.advance(41)
    restart(beta)
    world.settle()
    assert refuse()[1] == UNDECRYPTABLE
    assert len(refused_copies.stored_copies(beta.settings)) == 4
    beta.verifier.opener = opener
    await consume(beta, copies[0])
    assert not beta.deliveries


async def test_the_refusal_of_a_retry_does_not_replace_that_of_the_first_copy():
    world, alpha, beta, first = refused_before_a_crash()
    assert query(world, alpha, beta, first.envelope.msg_id) == UNKNOWN_HOST
    alpha.run(RetryRequested(alpha.call(), alpha.sent(first.envelope.msg_id), b"do it"))
    beta.trust(fleet_of(("beta",)))
    beta.receive(sealed_copy(alpha))
    beta.trust(world.fleet)
    await consume(beta, first)
    assert not beta.deliveries


async def test_a_refusal_that_release_0_6_stored_still_stands_and_is_not_overwritten():
    world, alpha, beta, copy = refused_before_a_crash()
    record = msgspec.json.decode(beta.settings.pop("refused-copy.0"))
    del record["expires_at"]
    beta.settings["refused-copy.1"] = msgspec.json.encode(record | {"number": 1_025}).decode()
    restart(beta)
    beta.trust(fleet_of(("beta",)))
    for _ in range(2):
        beta.receive(alpha.send("worker@beta") and sealed_copy(alpha))
    beta.trust(world.fleet)
    restart(beta)
    await consume(beta, copy)
    assert (beta.deliveries, len(refused_copies.stored_copies(beta.settings))) == ([], 3)


async def test_a_host_can_block_only_its_own_copies():
    world = World("alpha", "beta", "gamma")
    world.open()
    alpha, beta, gamma = world.hosts
    msg_id, copy = alpha.send("worker@beta"), sealed_copy(alpha)
    row = alpha.sent(msg_id)
    item = QuestionItem(msg_id=row.msg_id, gid=row.gid, leaf=row.leaf, expires_at=row.expires_at, block=copy.leaf)
    envelope = control(gamma.gateway.settings.me, Kind.QUERY, beta.name, trace_id=row.trace_id, now=gamma.clock.now)
    beta.receive(gamma.sign(replace(envelope, msg_id=gamma.new_id()), Question(items=(item,)).to_bytes()))
    assert refused_copies.stored_copies(beta.settings)
    await consume(beta, copy)
    assert beta.deliveries


def test_a_refusal_of_a_message_from_another_fleet_stands_after_a_restart():
    alpha, beta, _ = two_leads()
    msg_id = alpha.coord("lead-b")
    copy = alpha.publish_to_coordinator(alpha.pop_coordinator_publishes()[0])
    beta.trust_leads(leads_fleet({"alpha": "", "beta": "lead-b", "gamma": ""}, rev=2))
    beta.receive_from_coordinator(copy)
    route_between(beta, alpha)
    assert alpha.sent_state(msg_id) == "failed(refused: not-authorised at beta)"
    beta.start()
    refusal = beta.gateway.components.refusals.standing_refusal((msg_id, beta.gid("lead")), copy, is_redelivered=False)
    assert refusal.reason == "not-authorised"
