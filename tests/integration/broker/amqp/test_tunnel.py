"""A session through the Unix socket of an ssh link."""

import pytest
import trio

from fleettrio.config.broker import BrokerSection
from fleettrio.daemon.broker.amqp import open_session
from fleettrio.daemon.broker.port import RawPublish
from fleettrio.errors import PortRefused, SshLinkDown
from fleettrio.testing.ports import held_port
from fleettrio.testing.proxy import Proxy
from tests.integration.broker.amqp.inbox import LIMIT_S
from tests.support.ssh.tunnels import tunnel


@pytest.fixture
def path(tmp_path):
    return tmp_path / "broker.sock"


@pytest.fixture
def settings(broker, vhost, path):
    uris = (broker.uri(vhost=vhost, secure=True),)
    return BrokerSection(uris=uris, ca_file=str(broker.ca_file), socket=str(path)).settings()


async def refusal(settings):
    with pytest.raises(PortRefused) as refused:
        async with open_session(settings, 1):
            pass
    return type(refused.value)


async def test_a_stopped_broker_is_told_from_a_link_that_is_down(adapter, settings, path):
    never_opened = await refusal(settings)
    with held_port() as closed:
        async with tunnel(path, lambda: closed.getsockname()[1]):
            stopped = await refusal(settings)
    assert (never_opened, stopped, await refusal(settings)) == (SshLinkDown, PortRefused, SshLinkDown)


@pytest.mark.release
async def test_a_login_succeeds_with_a_round_trip_of_over_a_second(adapter, broker, settings, path):
    with Proxy(broker.tls_port) as proxy:
        proxy.delay(0.55)
        async with tunnel(path, lambda: proxy.port), open_session(settings, 1) as session:
            assert session.software.product


async def test_traffic_shows_how_much_the_link_has_read(adapter, broker, settings, path):
    size = 8 * 2**20
    with Proxy(broker.tls_port) as proxy, trio.fail_after(LIMIT_S):
        async with tunnel(path, lambda: proxy.port), open_session(settings, 1) as session:
            proxy.black_hole()
            before = session.traffic.sent
            session.publish([RawPublish(1, "amq.direct", "nobody", False, False, 1000, "text/plain", {}, bytes(size))])
            while session.traffic.sent == before:  # noqa: ASYNC110
                await trio.sleep(0.01)
            assert session.traffic.sent < before + size
            assert session.traffic.unsent > 0
            proxy.forward()
            await session.results.receive()
            assert session.traffic.sent > before + size
            assert session.traffic.unsent == 0
