"""Restricted logins work on brokers that refuse passive declares, and missing shared resources are still found."""

import contextlib

import pytest
import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model import topology
from fleettrio.daemon.broker.amqp import open_session, open_topology_channel
from fleettrio.daemon.broker.declare import ResourceState
from fleettrio.daemon.broker.port import PublishStatus, QueueForbidden
from fleettrio.daemon.regions.routing import topology as relays
from fleettrio.errors import TOPOLOGY_FIX, TopologyMissing
from tests.integration.broker.amqp.inbox import INBOX, LIMIT_S, message, send
from tests.support.strict_broker import RULES, strict_proxy

pytestmark = pytest.mark.needs_rabbitmq("imitates RabbitMQ 4.2.6 with the refusals of an earlier RabbitMQ")

SHARED, SHARED_BINDINGS = topology.shared_queues()
CONTROL, CONTROL_BINDINGS = topology.control_queue("here")
GATEWAY = ((*SHARED, CONTROL), (*SHARED_BINDINGS, *CONTROL_BINDINGS))
LINK, LINK_BINDING = relays.link_queue("link.eu.data.0", "nonce")
REPORTER = topology.permissions_of("here", is_reporter=True)
LOGINS = {
    "host": (topology.permissions_of("here"), topology.EXCHANGES, *GATEWAY),
    "reporter": (REPORTER, topology.EXCHANGES, *GATEWAY),
    "lead": (topology.coordinator_permissions_of("here", "lead"), topology.COORDINATOR_EXCHANGES, *GATEWAY),
    "relay": (relays.relay_permissions_of("here"), (relays.RELAY_EXCHANGE, *topology.EXCHANGES), *GATEWAY),
    "link": (relays.LINK_PERMISSIONS, (relays.RELAY_EXCHANGE,), (LINK,), (LINK_BINDING,)),
}
"""The permissions of each kind of login, and what it declares when it connects."""


@pytest.fixture
def settings(broker, vhost):
    return BrokerSettings(uris=(broker.uri(vhost=vhost),), call_limit_s=30, connect_limit_s=30)


@pytest.fixture
def login(broker, vhost):
    """Return a function that creates a user and returns settings for it, on a broker of the given version."""
    with contextlib.ExitStack() as stack:

        def create(version, rights):
            broker.add_user(vhost, "secret", vhost, rights.configure, rights.write, rights.read)
            proxy = stack.enter_context(strict_proxy(broker, version, lambda _: rights))
            uri = f"amqp://{vhost}:secret@127.0.0.1:{proxy.port}/{vhost}"
            return BrokerSettings(uris=(uri,), call_limit_s=30, connect_limit_s=30)

        yield create


@pytest.mark.parametrize("version", RULES)
@pytest.mark.parametrize("kind", LOGINS)
async def test_restricted_login_declares_its_resources(session, login, version, kind):
    await session.declare((relays.RELAY_EXCHANGE,), (), ())
    rights, exchanges, queues, bindings = LOGINS[kind]
    async with open_session(login(version, rights), 1) as own:
        await own.declare(exchanges, queues, bindings)
        sent = message(exchange=bindings[-1].exchange, to=bindings[-1].routing_key)
        assert (await send(own, sent))[sent.id].status is PublishStatus.CONFIRMED
        with pytest.raises(QueueForbidden):
            await own.message_count("control.there")  # the rule is in force


@pytest.mark.release_variants
@pytest.mark.parametrize("version", RULES)
@pytest.mark.parametrize("kind", LOGINS)
async def test_missing_exchanges_are_diagnosed(adapter, login, version, kind):
    rights, *resources = LOGINS[kind]
    async with open_session(login(version, rights), 1) as own:
        with pytest.raises(TopologyMissing) as missing:
            await own.declare(*resources)
    assert missing.value.hint == TOPOLOGY_FIX


async def test_missing_resource_is_diagnosed_when_it_is_first_used(adapter, login):
    async with open_session(login("4.2.6", REPORTER), 1) as own:
        await own.declare(topology.EXCHANGES, SHARED, SHARED_BINDINGS)
        with pytest.raises(TopologyMissing):
            await own.consume(topology.DEAD_LETTERS, prefetch=1, deliveries=trio.open_memory_channel(2)[0])
        own.publish([message()])
        with trio.fail_after(LIMIT_S), pytest.raises(TopologyMissing):
            await own.run_until_lost()


@pytest.mark.parametrize("version", RULES)
async def test_inspection_cannot_tell_instead_of_missing(session, login, version):
    async with open_topology_channel(login(version, topology.permissions_of("here"))) as setup:
        states = [(await setup.inspect(each)).state for each in (topology.EXCHANGES[0], SHARED[0], INBOX, CONTROL)]
    assert states == [ResourceState.HIDDEN, ResourceState.HIDDEN, ResourceState.OK, ResourceState.MISSING]
