"""A message that the broker confirmed and then lost is reported as absent, and can be retried."""

import pytest

from fleettrio.schema import Attach, Send
from fleettrio.testing.definitions import definitions
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import view, wait_state


def test_message_lost_with_the_brokers_data_can_be_retried(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        wait_until("alpha lists beta's operator", lambda: alpha.agent("human@beta"))
        beta.stop()
        short = alpha.ok("send", "human@beta", "hello", "--json").json()["messages"][0]["short"]
        assert alpha.cli("send", "--retry", short, "hello").code == 2, "it may still be at the broker"

        broker.delete_vhost(fleet.vhost)
        broker.import_definitions(definitions(fleet.vhost, fleet.logins, reporter="alpha", admin="guest"))
        beta.up()
        wait_until("beta reports the message as absent", lambda: view(alpha, short).reason == "absent")

        alpha.ok("send", "--retry", short, "hello")
        wait_state(alpha, short, "held")
        assert [message["short"] for message in beta.ok("inbox", "--json").json()["messages"]] == [short]


@pytest.mark.release
def test_host_is_connected_only_once_its_inboxes_exist_again(broker):
    names = [f"agent-{number}" for number in range(30)]
    with Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        with beta.client() as client:
            for name in names:
                client.call("attach", Attach(name=name))
        wait_until("alpha lists the agents", lambda: all(alpha.agent(f"{name}@beta") for name in names))
        alpha.stop()
        beta.stop()
        broker.delete_vhost(fleet.vhost)
        broker.import_definitions(definitions(fleet.vhost, fleet.logins, reporter="alpha", admin="guest"))
        alpha.up()
        with alpha.client() as client:
            beta.up()
            sent = client.call("send", Send(to=[f"{name}@beta" for name in names], body=b"hello"))
        assert [message.reason for message in sent.messages if message.state == "failed"] == []
