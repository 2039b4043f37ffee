"""A fleet with the printed permissions runs on brokers that refuse passive declares."""

import pytest

from fleettrio.core.model.topology import permissions_of
from fleettrio.testing.fleet import Fleet
from tests.support.strict_broker import RULES, strict_proxy

pytestmark = pytest.mark.needs_rabbitmq("imitates RabbitMQ 4.2.6 with the refusals of an earlier RabbitMQ")


def rights_of(user):
    host = user.rpartition("-")[2]
    return permissions_of(host, is_reporter=host == "alpha")


@pytest.mark.parametrize("version", RULES)
def test_hosts_connect_and_administration_commands_work(broker, version):
    with strict_proxy(broker, version, rights_of) as proxy, Fleet(broker, "alpha", "beta", port=proxy.port) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        assert alpha.status().problems == beta.status().problems == []
        states = {each["name"]: each["state"] for each in beta.ok("broker", "check", "--json").json()["looks"]}
        assert (states["fleet.dlq"], states["control.beta"]) == ("cannot tell", "ok")
        assert beta.cli("broker", "plan", "--apply").code == 3
        assert alpha.ok("dlq", "list", "--json").json()["counted"] is (version != "4.2.6")
        assert beta.cli("dlq", "list").code == 3
