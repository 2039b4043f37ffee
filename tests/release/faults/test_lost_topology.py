"""Hosts with restricted logins and default timers recover from a deleted exchange, without a restart."""

import pytest

from fleettrio.core.model.topology import CONTROL, EXCHANGES, MSG, shared_queues
from fleettrio.errors import TOPOLOGY_FIX
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.settling import settle
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import run_as_admin
from tests.support.e2e.calls import attach, call, take_ids


def delete_exchange(fleet, name):
    async def delete(session):
        channel = await session._consuming.open_channel()
        await channel.call(name, "exchange_delete", exchange=name)

    run_as_admin(fleet, delete)


def restore_exchanges(fleet):
    run_as_admin(fleet, lambda session: session.declare(EXCHANGES, *shared_queues()))


def send(host, to):
    return call(host, "send", to=[to], body=b"hello").messages[0]


def path_check(host):
    [check] = [check for check in call(host, "doctor").checks if check.name == "message path"]
    return check


@pytest.fixture(scope="module")
def fleet(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        yield fleet


def test_silent_host_receives_again_within_a_minute(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    token, since = attach(beta, "reader", seen_from=alpha), beta.status().broker_since
    settle(fleet)  # a publish to a missing exchange would end the session
    for name in (MSG, CONTROL):
        delete_exchange(fleet, name)
    restore_exchanges(fleet)
    sent = wait_until(
        "a message finds its queue",
        lambda: (message := send(alpha, "reader@beta")).state != "failed" and message,
        limit_s=60,
    )
    assert take_ids(beta, token) == [sent.msg_id]
    assert beta.status().broker_since == since
    assert path_check(beta).ok


def test_host_names_the_missing_exchange_and_the_message_sent_meanwhile_arrives(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    token = attach(beta, "other", seen_from=alpha)
    delete_exchange(fleet, MSG)
    assert [check.fix for check in call(beta, "doctor").checks if check.reason == "topology-missing"] == [TOPOLOGY_FIX]
    assert beta.cli("status", "--check").code == 3
    sent = send(alpha, "other@beta")
    assert sent.reason == "no-confirm"
    restore_exchanges(fleet)
    assert take_ids(beta, token) == [sent.msg_id]
    wait_until("beta has no problem", lambda: not beta.status().problems)
    assert path_check(beta).ok
