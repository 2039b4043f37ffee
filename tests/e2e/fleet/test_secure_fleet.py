"""A production-style fleet: TLS, one login per host, and only the permissions that `fleettrio broker` prints."""

import secrets
from collections.abc import Iterator

import pytest

from fleettrio.identity.private_files import write_private
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import apply_permissions
from tests.support.e2e.calls import attach, wait_ping

FAST_HEARTBEAT = "[timers]\nbeat_s = 0.5\n"


class SecureFleet(Fleet):
    """A fleet whose permissions and topology come only from the `fleettrio broker` commands."""

    def uri(self, port: int = 0) -> str:
        assert self.broker is not None
        return f"amqps://localhost:{port or self.broker.tls_port}/{self.vhost}"

    def _prepare_broker(self) -> None:
        assert self.broker is not None
        self.broker.add_vhost(self.vhost)
        for name, host in self.hosts.items():
            user, password = self.logins[name] = (f"{self.vhost}-{name}", secrets.token_urlsafe(12))
            self.broker.add_user(user, password, self.vhost)
            host.configure(self.uri(), user, password, f'ca_file = "{self.broker.ca_file}"\n{FAST_HEARTBEAT}')
            apply_permissions(self.broker, host.ok("broker", "permissions", name, "--user", user).text)
        secret = self.folder / "administrator"
        write_private(secret, b"guest\n", replace=True)
        self.hosts["alpha"].ok("broker", "plan", "--apply", "--user", "guest", "--password-file", str(secret))


@pytest.fixture(scope="module")
def secure(broker: BrokerNode) -> Iterator[SecureFleet]:
    with SecureFleet(broker, "alpha", "beta") as fleet:
        yield fleet


def test_fleet_works_over_tls_with_only_the_printed_permissions(secure: SecureFleet) -> None:
    alpha, beta = secure["alpha"], secure["beta"]
    worker = attach(beta, "worker", groups=["crew"])
    wait_until("alpha lists the worker", lambda: alpha.agent("worker@beta"))
    wait_until("the inbox is open", lambda: (agent := beta.agent("worker@beta")) and agent.inbox == "open")
    sender = alpha.popen("send", "worker@beta", "how are you?", "--wait", "--timeout", "90")
    (task,) = beta.ok("inbox", "--take", "--wait", "50", "--json", token=worker).json()["messages"]
    beta.ok("reply", task["short"], "well, thank you", token=worker)
    out, err = sender.communicate(timeout=120)
    assert (sender.returncode, out.decode().strip()) == (0, "well, thank you"), err
    alpha.ok("broadcast", "--group", "crew", "all hands")
    assert "all hands" in beta.ok("inbox", "--take", "--wait", "50", token=worker).text
    wait_ping(alpha, "beta")
    for host in (alpha, beta):
        assert host.ok("broker", "check").code == 0
