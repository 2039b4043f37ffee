"""Every publish gets exactly one result, which matches the broker's response."""

import pytest
import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.topology import MSG, Binding, Queue
from fleettrio.daemon.broker.amqp import open_session
from fleettrio.daemon.broker.port import BrokerSession, PublishStatus
from fleettrio.errors import ProtocolMisuse, SessionLost
from fleettrio.wire.headers import MAX_TABLE
from tests.integration.broker.amqp.inbox import (
    GID,
    INBOX,
    LIMIT_S,
    consume,
    message,
    next_delivery,
    next_result,
    next_results,
    send,
)


async def test_routable_message_is_confirmed_and_arrives_unchanged(session: BrokerSession) -> None:
    received = await consume(session)
    headers: dict[str, bytes | str] = {
        "fleet": bytes(range(256)), "sig": b"s" * 64, "proof": b"\0\1", "fleet-id": "dev", "kind": "SEND",
    }  # fmt: skip
    sent = message(b"\0\xffbody", headers=headers)
    assert (await send(session, sent))[sent.id].status is PublishStatus.CONFIRMED
    got = await next_delivery(received)
    assert (got.queue, got.exchange, got.routing_key, got.body) == (INBOX.name, MSG, GID, b"\0\xffbody")
    assert (got.headers.fleet, got.headers.sig, got.headers.proof) == (bytes(range(256)), b"s" * 64, b"\0\1")
    assert (got.headers.hop, got.headers.fleet_id, got.headers.problem) == (None, "dev", "")
    assert got.tag.epoch == session.epoch
    assert not got.redelivered


async def test_a_body_larger_than_a_frame_arrives_whole(session: BrokerSession) -> None:
    received = await consume(session)
    body = bytes(range(256)) * 2048
    await send(session, message(body))
    assert (await next_delivery(received)).body == body


async def test_unroutable_message_is_reported_exactly_once(session: BrokerSession) -> None:
    lost, arrived = message(to="nobody"), message()
    results = await send(session, lost, arrived)
    assert results[lost.id].status is PublishStatus.UNROUTABLE
    assert results[arrived.id].status is PublishStatus.CONFIRMED
    with pytest.raises(trio.WouldBlock):
        session.results.receive_nowait()


async def test_returns_and_confirms_in_a_burst_match_their_messages(session: BrokerSession) -> None:
    burst = [message(to=GID if number % 3 else "nobody") for number in range(200)]
    results = await send(session, *burst)
    for sent in burst:
        expected = PublishStatus.CONFIRMED if sent.routing_key == GID else PublishStatus.UNROUTABLE
        assert results[sent.id].status is expected


async def test_unroutable_message_is_confirmed_without_mandatory(session: BrokerSession) -> None:
    sent = message(to="nobody", mandatory=False)
    assert (await send(session, sent))[sent.id].status is PublishStatus.CONFIRMED


async def test_a_full_queue_nacks(session: BrokerSession) -> None:
    small = Queue("small", {"x-queue-type": "classic", "x-max-length": 1, "x-overflow": "reject-publish"})
    await session.declare((), (small,), (Binding("small", MSG, "small"),))
    fits, does_not = message(to="small"), message(to="small")
    assert (await send(session, fits))[fits.id].status is PublishStatus.CONFIRMED
    assert (await send(session, does_not))[does_not.id].status is PublishStatus.NACKED
    assert await session.message_count("small") == 1


async def test_messages_arrive_in_publish_order(session: BrokerSession) -> None:
    received = await consume(session)
    session.publish([message(b"%d" % number) for number in range(20)])
    session.publish([message(b"%d" % number) for number in range(20, 40)])
    assert [int((await next_delivery(received)).body) for _ in range(40)] == list(range(40))


async def test_oversized_header_table_is_nacked_locally_and_the_connection_survives(session: BrokerSession) -> None:
    large, good = message(headers={"fleet": b"x" * MAX_TABLE, "sig": b""}), message()
    results = await send(session, large, good)
    assert results[large.id].status is PublishStatus.NACKED
    assert str(MAX_TABLE) in results[large.id].detail
    assert results[good.id].status is PublishStatus.CONFIRMED


async def test_oversized_routing_key_is_nacked_locally(session: BrokerSession) -> None:
    sent = message(to="é" * 128)
    assert (await send(session, sent))[sent.id].status is PublishStatus.NACKED


async def test_a_missing_exchange_ends_the_session_and_leaves_the_outcome_unknown(session: BrokerSession) -> None:
    sent = message(exchange="nowhere")
    assert (await send(session, sent))[sent.id].status is PublishStatus.UNKNOWN
    with trio.fail_after(LIMIT_S), pytest.raises(SessionLost, match=r"[Nn]o exchange 'nowhere'"):
        await session.run_until_lost()


async def test_publishes_pending_at_close_still_get_a_result(adapter: None, settings: BrokerSettings) -> None:
    sent = [message(exchange="amq.topic", mandatory=False) for _ in range(50)]
    async with open_session(settings, 1) as session:
        session.publish(sent)
    late = message()
    session.publish([late])
    results = await next_results(session, 51)
    assert results.keys() == {each.id for each in (*sent, late)}
    assert results[late.id].status is PublishStatus.UNKNOWN
    with pytest.raises(trio.WouldBlock):
        session.results.receive_nowait()


async def test_duplicate_publish_id_is_refused(session: BrokerSession) -> None:
    sent = message()
    with pytest.raises(ProtocolMisuse, match=str(sent.id)):
        session.publish([sent, sent])
    session.publish([sent])
    with pytest.raises(ProtocolMisuse, match=str(sent.id)):
        session.publish([message(), sent])
    assert (await next_result(session)).id == sent.id
