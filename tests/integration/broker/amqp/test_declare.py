"""A gateway with a restricted broker user declares its own queues and only checks the shared resources."""

import pytest

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.topology import (
    EXCHANGES,
    InboxQueue,
    control_queue,
    inbox_queue,
    permissions_of,
    shared_queues,
)
from fleettrio.daemon.broker.amqp import open_session
from fleettrio.daemon.broker.port import BrokerSession, ConsumerLocked, PublishStatus
from fleettrio.errors import SessionLost
from fleettrio.ids import Gid, HostId
from fleettrio.testing.broker_node import BrokerNode
from tests.integration.broker.amqp.inbox import INBOX, INBOX_BINDINGS, message, send


@pytest.fixture
def restricted(broker: BrokerNode, vhost: str) -> BrokerSettings:
    """Settings for host `here`, whose user may configure only its own queues."""
    name = f"here-{vhost}"
    permissions = permissions_of("here")
    broker.add_user(name, "secret", vhost, permissions.configure, permissions.write, permissions.read)
    return BrokerSettings(uris=(broker.uri(name, vhost, password="secret"),))


async def test_restricted_user_can_start_once_the_shared_resources_exist(
    session: BrokerSession, restricted: BrokerSettings
) -> None:
    queues, bindings = shared_queues()
    control, control_bindings = control_queue(HostId("here"))
    async with open_session(restricted, 1) as own:
        for _ in range(2):
            await own.declare(EXCHANGES, (*queues, INBOX, control), (*bindings, *INBOX_BINDINGS, *control_bindings))
        sent = message()
        assert (await send(own, sent))[sent.id].status is PublishStatus.CONFIRMED


async def test_error_names_the_missing_shared_resource(adapter: None, restricted: BrokerSettings) -> None:
    async with open_session(restricted, 1) as own:
        with pytest.raises(SessionLost, match=r"exchange fleet\.msg.*ACCESS_REFUSED") as lost:
            await own.declare(EXCHANGES, (), ())
        assert lost.value.hint


@pytest.mark.needs_rabbitmq("LavinMQ checks no permission when an existing queue is declared")
async def test_the_inbox_of_another_host_is_refused(session: BrokerSession, restricted: BrokerSettings) -> None:
    theirs, _ = inbox_queue(HostId("there"), InboxQueue(Gid("theirs")))
    await session.declare((), (theirs,), ())
    async with open_session(restricted, 1) as own:
        with pytest.raises(ConsumerLocked, match="ACCESS_REFUSED") as locked:
            await own.declare((), (theirs,), ())
        assert (locked.value.queue, locked.value.in_use) == (theirs.name, False)
        assert await own.message_count(INBOX.name) == 0
