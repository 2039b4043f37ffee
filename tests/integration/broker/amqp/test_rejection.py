"""A message that the broker will never accept fails alone, and the session carries on."""

import msgspec
import pytest

from fleettrio._accel import pack_bundle
from fleettrio.daemon.broker.port import PublishStatus
from tests.integration.broker.amqp.inbox import consume, message, next_delivery, next_results, send

pytestmark = pytest.mark.needs_rabbitmq("changes the node's max_message_size")

LIMIT = 50_000


@pytest.fixture(scope="module", autouse=True)
def _small_limit(broker):
    with broker.limited_to(LIMIT):
        yield


@pytest.fixture
async def session(session, nursery):
    nursery.start_soon(session.run_until_lost)
    return session


async def first_copies(session, count):
    received, bodies = await consume(session), {}
    while len(bodies) < count:
        delivery = await next_delivery(received)
        bodies.setdefault(delivery.body)
        session.ack(delivery.tag)
    return list(bodies)


async def test_only_the_rejected_messages_of_a_burst_fail_and_the_others_keep_their_order(session):
    burst = [message(bytes(LIMIT + 1) if n % 100 in (0, 7, 8) else b"%5000d" % n) for n in range(201)]
    burst[150] = msgspec.structs.replace(burst[150], expiration_ms=2**60)
    bad = [each.id for each in burst if len(each.body) > LIMIT or each is burst[150]]
    results = await send(session, *burst)
    assert {each.id: PublishStatus.REJECTED if each.id in bad else PublishStatus.CONFIRMED for each in burst} == {
        number: result.status for number, result in results.items()
    }
    good = [each.body for each in burst if each.id not in bad]
    assert await first_copies(session, len(good)) == good


@pytest.mark.release_variants
async def test_the_members_of_a_rejected_bundle_are_sent_separately(session):
    members = [message(b"%4000d" % n) for n in range(20)]
    body = pack_bundle([(b"header", b"s" * 64, b"", each.body) for each in members])
    ids = tuple(each.id for each in members)
    session.publish([msgspec.structs.replace(members[0], members=ids, headers={}, body=body)])
    results = await next_results(session, len(ids))
    assert {number: result.status for number, result in results.items()} == dict.fromkeys(ids, "confirmed")
    assert await first_copies(session, len(ids)) == [each.body for each in members]
