"""`fleettrio broker`: planning and checking the topology, and running a gateway with only the printed permissions."""

import dataclasses
import re
import shlex
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from fleettrio.core.model.topology import InboxQueue, inbox_queue
from fleettrio.daemon.regions.routing.topology import DEAD
from fleettrio.errors import TOPOLOGY_FIX
from fleettrio.identity.private_files import write_private
from fleettrio.ids import Gid, HostId
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.hosts import Host
from fleettrio.testing.raw_client import RawClient, RawClientError, properties
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import apply_permissions

PASSWORD = "not guessed"


@dataclasses.dataclass(frozen=True, slots=True)
class Site:
    """An empty virtual host, and a host whose login has no permissions on it yet."""

    broker: BrokerNode
    vhost: str
    host: Host
    admin: tuple[str, ...]
    """Options that log in as the administrator."""

    def client(self) -> RawClient:
        return RawClient(self.broker.port, self.vhost, user=self.host.name, password=PASSWORD)


@pytest.fixture(scope="module")
def site(broker: BrokerNode) -> Iterator[Site]:
    vhost = "tools"
    broker.add_vhost(vhost)
    broker.add_user("beta", PASSWORD, vhost)
    with tempfile.TemporaryDirectory(prefix="ft-") as folder:
        host = Host("beta", Path(folder) / "beta")
        host.configure(f"amqp://127.0.0.1:{broker.port}/{vhost}", "beta", PASSWORD)
        secret = Path(folder) / "admin.password"
        write_private(secret, b"guest\n", replace=True)
        try:
            yield Site(broker, vhost, host, ("--user", "guest", "--password-file", str(secret)))
        finally:
            host.kill()
            broker.delete_vhost(vhost)
            broker.delete_user("beta")


def _resource_states(site: Site, *options: str) -> dict[str, str]:
    resources = site.host.cli("broker", "check", "--json", *options).json()["looks"]
    return {resource["name"]: resource["state"] for resource in resources}


def _grant_permissions(site: Site, *options: str) -> None:
    apply_permissions(site.broker, site.host.ok("broker", "permissions", "beta", *options).text)


def test_plan_lists_queues_bindings_and_arguments_without_broker_access(site: Site) -> None:
    plan = site.host.ok("broker", "plan", "--json").json()
    queues = {queue["name"]: queue for queue in plan["queues"]}
    assert {exchange["name"]: exchange["type"] for exchange in plan["exchanges"]}["fleet.msg"] == "topic"
    assert queues["control.beta"]["bindings"] == [["fleet.control", "beta"]]
    assert queues["control.beta"]["arguments"]["x-overflow"] == "reject-publish"
    assert queues["fleet.dlq"]["shared"] is True
    assert max(map(len, site.host.ok("broker", "plan").text.splitlines())) <= 80


@pytest.mark.needs_rabbitmq("runs rabbitmqctl")
def test_printed_policies_set_the_default_limits(site: Site) -> None:
    for line in site.host.ok("broker", "plan", "--policy").text.splitlines():
        site.broker.rabbitmqctl(*shlex.split(line)[1:])
    assert '"max-length":10000' in site.broker.rabbitmqctl("list_policies", "-p", site.vhost)


def test_check_reports_missing_resources_and_apply_is_idempotent(site: Site) -> None:
    site.broker.delete_vhost(site.vhost)
    site.broker.add_vhost(site.vhost)
    before = site.host.cli("broker", "check", "--json", *site.admin)
    assert before.code == 3
    states = {resource["name"]: resource["state"] for resource in before.json()["looks"]}
    assert states["fleet.msg"] == states["fleet.dlq"] == states["control.beta"] == "missing"
    for _ in range(2):
        site.host.ok("broker", "plan", "--apply", *site.admin)
    after = _resource_states(site, *site.admin)
    assert len(after) == 8
    assert [name for name, state in after.items() if state != "ok"] == ["control.beta"], "the daemon creates it"
    assert "fleettrio up" in site.host.cli("broker", "check", *site.admin).text


@pytest.mark.needs_rabbitmq("runs rabbitmqctl")
def test_printed_permissions_run_a_gateway_and_allow_nothing_more(site: Site) -> None:
    foreign_inbox, _ = inbox_queue(HostId("gamma"), InboxQueue(Gid("00000000-0000-8000-8000-000000000009")))
    site.host.ok("broker", "plan", "--apply", *site.admin)
    site.broker.import_definitions(
        {
            "queues": [
                {"name": foreign_inbox.name, "vhost": site.vhost, "durable": True, "auto_delete": False}
                | {"arguments": dict(foreign_inbox.arguments)}
            ],
        }
    )
    for line in site.host.ok("broker", "permissions", "beta").text.splitlines():
        site.broker.rabbitmqctl(*shlex.split(line)[1:])
    site.host.ok("init")
    site.host.up(broker=("connected",))
    try:
        site.host.ok("broker", "check")
        assert list(_resource_states(site).values()).count("cannot tell") == 7, "shared resources are inaccessible"
        for queue in (foreign_inbox.name, "fleet.dlq"):
            with site.client() as client, pytest.raises(RawClientError, match="ACCESS_REFUSED"):
                client.get(queue)
        for exchange, key in (("fleet.roster", "roster.gamma._gateway"), ("", foreign_inbox.name)):
            with site.client() as client, pytest.raises(RawClientError, match="ACCESS_REFUSED"):
                client.publish(exchange, key, properties(), b"x")
        with site.client() as client:
            assert client.publish("fleet.roster", "roster.beta._gateway", properties(), b"x") == "ack"
    finally:
        site.host.stop()
    _grant_permissions(site, "--reporter")
    with site.client() as client:
        assert client.get("fleet.dlq") is None


def test_reporter_without_dead_letter_permission_is_flagged_until_granted(site: Site) -> None:
    command = "fleettrio broker permissions beta --reporter"
    site.host.ok("broker", "plan", "--apply", *site.admin)
    _grant_permissions(site)
    site.host.ok("init", "--new-fleet", "tools")  # The fleet owner has the `report` grant.
    site.host.up(broker=("connected",))
    try:
        wait_until("the daemon has the fix", lambda: command in str(site.host.status()))
        assert command in " ".join(site.host.cli("status").text.split())
        assert command in " ".join(site.host.cli("doctor").text.split())
        checks = site.host.cli("doctor", "--json").json()["checks"]
        assert [(check["ok"], check["fix"]) for check in checks if check["name"] == "dead letters"] == [
            (False, command)
        ]
        _grant_permissions(site, "--reporter")
        wait_until("the problem is cleared", lambda: command not in str(site.host.status()))
        assert command not in " ".join(site.host.cli("status").text.split())
    finally:
        site.host.stop()


@pytest.mark.needs_rabbitmq("only RabbitMQ's text names the argument that differs")
def test_check_reports_mismatched_queue_arguments_and_exchange_type(site: Site) -> None:
    site.broker.add_vhost("mismatched")
    try:
        site.broker.import_definitions(
            {
                "exchanges": [
                    {"name": "fleet.msg", "vhost": "mismatched", "type": "direct", "durable": True}
                    | {"auto_delete": False, "internal": False, "arguments": {}}
                ],
                "queues": [
                    {"name": "control.beta", "vhost": "mismatched", "durable": True, "auto_delete": False}
                    | {"arguments": {"x-max-length": 5}}
                ],
            }
        )
        with tempfile.TemporaryDirectory(prefix="ft-") as folder:
            host = Host("beta", Path(folder))
            host.configure(f"amqp://127.0.0.1:{site.broker.port}/mismatched", "guest", "guest")
            found = host.cli("broker", "check", "--json")
            assert found.code == 3
            resources = {resource["name"]: resource for resource in found.json()["looks"]}
            assert resources["fleet.msg"]["state"] == resources["control.beta"]["state"] == "differs"
            assert "type" in resources["fleet.msg"]["detail"]
            assert "delete_queue control.beta" in resources["control.beta"]["fix"]
    finally:
        site.broker.delete_vhost("mismatched")


def test_invalid_broker_commands_are_rejected(site: Site, tmp_path: Path) -> None:
    for arguments, expected in (
        (("plan", "--policy", "--apply"), "--policy"),
        (("plan", "--user", "guest"), "--apply"),
        (("check", "--user", "guest"), "--password-file"),
        (("permissions", "Not A Host"), "'Not A Host'"),
    ):
        done = site.host.cli("broker", *arguments)
        assert (done.code, expected in done.err) == (2, True), done.err
    standalone = Host("alone", tmp_path / "alone")
    standalone.configure()
    assert "--vhost" in standalone.cli("broker", "permissions", "beta").err
    assert "[broker]" in standalone.cli("broker", "check").err
    write_private(tmp_path / "wrong", b"wrong\n", replace=True)
    refused = site.host.cli("broker", "check", "--user", "guest", "--password-file", str(tmp_path / "wrong"))
    assert (refused.code, "guest" in refused.err) == (8, True), refused.err


@pytest.mark.parametrize("command", [("check",), ("plan", "--apply")])
@pytest.mark.parametrize(("loose", "mode"), [(".", 0o777), ("password", 0o644)])
def test_unsafe_password_file_is_an_error_with_its_remedy(site, tmp_path, command, loose, mode):
    write_private(tmp_path / "password", b"guest\n", replace=True)
    (tmp_path / loose).chmod(mode)
    done = site.host.cli("broker", *command, "--user", "guest", "--password-file", str(tmp_path / "password"))
    assert (done.code, "chmod" in done.err, "Traceback" in done.err) == (3, True, False), done.err


def test_restricted_host_on_an_empty_virtual_host_is_told_to_apply_the_plan(site, tmp_path):
    site.broker.add_vhost("empty")
    site.broker.add_user("early", PASSWORD, "empty", "^$", "^$", "^$")
    host = Host("early", tmp_path / "early")
    host.configure(f"amqp://127.0.0.1:{site.broker.port}/empty", "early", PASSWORD)
    host.ok("init", "--host", "early", "--new-fleet", "empty")
    try:
        host.up(broker=("connecting",))
        wait_until("the remedy is reported", lambda: TOPOLOGY_FIX in " ".join(host.status().problems))
    finally:
        host.kill()
        site.broker.delete_vhost("empty")


def test_relay_permissions_cover_the_relays_queues_and_link_permissions_only_links(site):
    names = ("control.beta", "relay.us.data", "link.eu.us.data.0", "control.gamma")
    for option, allowed in (("--relay", names[:3]), ("--link", names[2:3])):
        pattern = site.host.ok("broker", "permissions", "beta", option, "--json").json()["read"]
        assert tuple(name for name in names if re.search(pattern, name)) == allowed
    assert site.host.cli("broker", "permissions", "beta", "--relay", "--link").code == 2


def test_apply_with_a_restricted_login_names_the_refused_queue(site):
    _grant_permissions(site)
    site.host.ok("broker", "plan", "--relay", "--apply", *site.admin)
    done = site.host.cli("broker", "plan", "--relay", "--apply")
    assert (done.code, DEAD in done.err, "Traceback" in done.err) == (3, True, False), done.err
