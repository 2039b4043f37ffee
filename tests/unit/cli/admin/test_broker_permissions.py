import re
import shlex

import pytest

from fleettrio.testing.hosts import Host


@pytest.mark.parametrize("role", [(), ("--reporter",), ("--coordinator", "lead"), ("--relay",), ("--link",)])
def test_lavinmq_variant_adds_connection_names_and_drops_topic_permissions(home, role):
    host = Host("beta", home)
    host.configure()
    command = ("broker", "permissions", "beta", "--vhost", "fleet", "--json", *role)
    rabbit, lavin = host.ok(*command).json(), host.ok(*command, "--lavinmq").json()
    assert [shlex.split(line) for line in lavin["lines"]] == [
        ["lavinmqctl", "set_permissions", "-p", "fleet", "beta", rabbit["configure"], rabbit["write"], lavin["read"]]
    ]
    assert lavin["topic_write"] == ""
    for connection in ("192.0.2.1:40000 -> 192.0.2.2:5671", "::1:40000 -> ::1:5672"):
        assert re.search(lavin["read"], connection)
    for name in ("control.beta", "control.gamma", "fleet.dlq", "fleet.msg", "link.eu.data.0"):
        assert bool(re.search(lavin["read"], name)) == bool(re.search(rabbit["read"], name))
