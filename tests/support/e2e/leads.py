"""Two independent fleets on one broker, whose leads communicate through a coordinator's virtual host."""

import contextlib
import dataclasses
import secrets
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from fleettrio.identity.private_files import write_private
from fleettrio.ids import FleetId
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.definitions import definitions
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.raw_client import RawClient
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.gids import HUMAN_SALT, derive_gid
from fleettrio.wire.kinds import Kind
from tests.support.e2e.forger import ForgedMessage, signer_of, valid_message

LEADS = FleetId("leads")
_CONFIG = """[timers]
beat_s = 1
[coordinator]
coord_id = "{coord_id}"
uris = ["amqp://127.0.0.1:{port}/{vhost}"]
user = "{user}"
password_file = "{file}"
"""


@dataclasses.dataclass(frozen=True, slots=True)
class Leads:
    """The hosts in the coordinator's fleet file, and their logins.

    alpha (fleet `north`) hosts lead-a and reports the coordinator's dead letters. beta (fleet `south`) hosts lead-b.
    gamma has a trusted key but no lead.
    """

    broker: BrokerNode
    alpha: Host
    beta: Host
    gamma: Host
    vhost: str
    logins: dict[str, tuple[str, str]]

    def raw(self, host: str) -> RawClient:
        """Connect to the coordinator's virtual host with the login of `host`."""
        user, password = self.logins[host]
        return RawClient(self.broker.port, self.vhost, user=user, password=password)

    def forge(self, host: Host, kind: Kind, to: str, **fields: object) -> ForgedMessage:
        """Build a message for the mailbox of lead-b, signed by `host` for the coordinator's fleet."""
        sender = derive_gid(LEADS, host.name, HUMAN_SALT)
        changes: dict[str, Any] = {"kind": str(kind), "from": sender, **fields}
        forged = valid_message(host, to, **changes)
        return dataclasses.replace(forged, signer=signer_of(host, fleet=LEADS), exchange="fleet.ops", key="lead.lead-b")

    def wait_link(self, host: Host, *states: str) -> None:
        """Wait until the coordinator link of `host` is in one of `states`. "connected" also needs an open mailbox."""

        def has_state() -> bool:
            lead = host.status().fleet.coordination
            return lead is not None and lead.broker in states and (lead.broker != "connected" or lead.mailbox == "open")

        wait_until(f"{host.name} is {' or '.join(states)} to the coordinator", has_state)


@contextlib.contextmanager
def leads(broker: BrokerNode, room: TmuxRoom, beta_installation: Path | None = None) -> Iterator[Leads]:
    """Start both fleets and import the coordinator's fleet file. The caller attaches the lead agents."""
    vhost = f"leads-{secrets.token_hex(4)}"
    coord_ids = {"alpha": "lead-a", "beta": "lead-b", "gamma": "lead-c"}
    logins = {name: (f"{vhost}-{name}", secrets.token_urlsafe(12)) for name in coord_ids}
    broker.import_definitions(definitions(vhost, logins, reporter="alpha", admin="guest", coord_ids=coord_ids))
    with tempfile.TemporaryDirectory(prefix="ft-") as folder, contextlib.ExitStack() as stack:
        hosts = []
        for name, fleet_id in (("alpha", "north"), ("beta", "south")):
            user, password = logins[name]
            file = Path(folder) / f"{name}.password"
            write_private(file, f"{password}\n".encode(), replace=True)
            more = _CONFIG.format(coord_id=coord_ids[name], port=broker.port, vhost=vhost, user=user, file=file)
            fleet = Fleet(broker, name, fleet_id=fleet_id, more=more, env=room.env)
            if name == "beta" and beta_installation:
                fleet[name].env["PYTHONPATH"] = str(beta_installation)
            hosts.append(stack.enter_context(fleet)[name])
        hub, gamma = Host("hub", Path(folder) / "hub"), Host("gamma", Path(folder) / "gamma")
        for host in (hub, gamma):
            host.configure()
        hub.ok("init", "--new-fleet", LEADS)
        for host in hosts:
            grants = "send,ask,reply,broadcast,stop,pause" + ",report" * (host.name == "alpha")
            _add_host(hub, host, "--coord-id", coord_ids[host.name], "--grants", grants)
        _add_host(hub, gamma)
        export = Path(folder) / "leads.cbor"
        export.write_bytes(hub.ok("host", "export").out)
        for host in hosts:
            check = coordinator_check(host)
            assert not check["ok"]
            assert "fleettrio host import --coordinator" in check["fix"]
            host.ok("host", "import", "--coordinator", str(export), "--yes")
            host.stop()
            host.up()
        yield Leads(broker, hosts[0], hosts[1], gamma, vhost, logins)


def coordinator_check(host: Host) -> dict[str, Any]:
    """Run `doctor` and return the result of its `coordinator` check."""
    return next(check for check in host.cli("doctor", "--json").json()["checks"] if check["name"] == "coordinator")


def _add_host(hub: Host, host: Host, *options: str) -> None:
    line = next(word for word in host.ok("init").text.split() if word.startswith("ft-host-1:"))
    hub.ok("host", "add", line, "--yes", *options)
