"""Sessions through a throttled proxy."""

import aiormq
import msgspec
import pamqp.frame
import pytest
import trio

from fleettrio.config.uris import parse_uri
from fleettrio.daemon.broker.amqp import open_lanes, open_session
from fleettrio.errors import SessionLost
from fleettrio.testing.proxy import Proxy
from tests.integration.broker.amqp.inbox import INBOX, consume, message, next_delivery, next_result, send
from tests.support.runtime_host import until

BODY = bytes(120_000)  # one frame


@pytest.fixture
def port(settings):
    return parse_uri(settings.uris[0]).port


@pytest.fixture
def proxy(port):
    with Proxy(port) as proxy:
        yield proxy


@pytest.fixture
def proxied(settings, port, proxy):
    uri = settings.uris[0].replace(f":{port}/", f":{proxy.port}/")
    return msgspec.structs.replace(settings, uris=(uri,), call_limit_s=2.0, heartbeat_s=2)


async def test_one_frame_may_outlast_the_heartbeat_and_call_timeouts(session, proxy, proxied, monkeypatch):
    monkeypatch.setattr(aiormq.Connection, "HEARTBEAT_GRACE_MULTIPLIER", 1)  # 3 s
    await send(session, message(BODY))
    async with open_session(proxied, 1) as slow:
        proxy.throttle(down=160e3)
        deliveries = await consume(slow)
        await slow.stop_consuming(INBOX.name)
        assert (await next_delivery(deliveries)).body == BODY


async def test_no_written_frame_exceeds_16_kib(session, broker, vhost, settings):
    uploads = []

    def tap(to_broker):
        stream = bytearray()
        uploads.extend([stream] * to_broker)
        return stream.extend

    with Proxy(broker.port, tap) as proxy:
        uri = broker.uri(vhost=vhost).replace(f":{broker.port}/", f":{proxy.port}/")
        async with open_session(msgspec.structs.replace(settings, uris=(uri,)), 1) as tapped:
            await send(tapped, message(BODY))
    data, sizes = bytes(max(uploads, key=len)), []
    while len(data) > len(BODY) // 10:
        sizes.append(pamqp.frame.unmarshal(data)[0])
        data = data[sizes[-1] :]
    assert max(sizes) == 16 * 1024
    assert (await next_delivery(await consume(session))).body == BODY


async def test_declarations_overtake_a_backlog_and_a_dead_link_still_times_out(session, proxy, proxied):
    await send(session, message(BODY * 8))
    async with open_lanes(proxied, 1) as lanes:
        proxy.throttle(down=160e3)
        await consume(lanes.data)
        await lanes.data.declare((), (INBOX,), ())
        with trio.move_on_after(0.1) as waiting:
            await lanes.data.stop_consuming(INBOX.name)
        assert waiting.cancelled_caught
        assert lanes.data.unacked_count(INBOX.name) == 0
        proxy.black_hole()
        with pytest.raises(SessionLost):
            await lanes.data.get(INBOX.name)


async def test_traffic_counts_the_bytes_that_the_peer_has_acknowledged(session, proxy, proxied):
    async with open_session(proxied, 1) as slow:
        before = slow.traffic.sent
        proxy.black_hole()
        slow.publish([message(BODY)])
        await until(lambda: slow.traffic.unsent > 1000)
        assert slow.traffic.sent - before < len(BODY)
        proxy.forward()
        await next_result(slow)
        assert len(BODY) < slow.traffic.sent - before < len(BODY) + 1000
