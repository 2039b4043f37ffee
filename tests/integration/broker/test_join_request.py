"""A join request whose session ends, because the owner closes the invitation or for another reason."""

import secrets

import pytest
import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.topology import EXCHANGES
from fleettrio.daemon.broker.amqp import open_adapter, open_session
from fleettrio.daemon.fleet import join_request
from fleettrio.wire.enrolment import JoinRequest
from fleettrio.wire.invitation import Invitation, JoinRefused


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("step", "command", "reason"),
    [
        ("listen", "delete_user {}", "used"),
        ("_publish", "delete_user {}", "used"),
        ("listen", "close_all_user_connections {} test", "broker-unreachable"),
        ("_publish", "close_all_user_connections {} test", "no-answer"),
    ],
)
@pytest.mark.needs_rabbitmq("only the managed RabbitMQ has temporary logins")
def test_lost_session_means_used_only_if_the_login_is_gone(broker, vhost, monkeypatch, step, command, reason):
    invitation = Invitation(
        fleet_id="home", host="laptop", owner=bytes(32), secret=secrets.token_bytes(32), expires_at=0, uris=()
    )
    user, password = invitation.temporary_login
    broker.add_user(user, password, vhost, ".*", ".*", ".*")
    settings = BrokerSettings(uris=(broker.uri(user, vhost, password=password),))
    request = JoinRequest(
        invitation=invitation.id, digest=invitation.digest, key=bytes(32), gen=1, password_hash="", nonce="0" * 16
    )

    async def declare():
        async with open_adapter(), open_session(settings, 1) as session:
            await session.declare(EXCHANGES, (), ())

    async def end_session(session, *_):
        broker.rabbitmqctl(*command.format(user).split())
        while True:
            await session.declare(EXCHANGES, (), ())

    trio.run(declare)
    monkeypatch.setattr(join_request, step, end_session)
    with pytest.raises(JoinRefused) as refusal:
        trio.run(join_request.request_join, settings, invitation, request, bytes(32), lambda: None)
    assert refusal.value.reason == reason
