"""Connect two machines with `up --with-broker`, `invite` and `join`, and check what the network can reach."""

from __future__ import annotations

import json
import shlex
import sys
from pathlib import Path

import pytest

from tests.e2e.network import UID, two_machines

TLS_PORT = 5671
PROBE = shlex.join([sys.executable, "-P", str(Path(__file__).with_name("probe.py"))])
REVIEWER = """sh -c 'grep -q "please review" && fleettrio reply $FLEETTRIO_MSG_ID "approved on $(hostname)"'"""


@pytest.fixture
def machines():
    with two_machines() as found:
        yield found["desk"], found["laptop"]


def test_four_commands_deliver_a_review_over_tls_and_expose_nothing_else(machines):
    desk, laptop = machines
    assert [machine.run("id -u; hostname").split() for machine in machines] == [
        [str(UID), "desk"],
        [str(UID), "laptop"],
    ]

    desk.run("fleettrio up --with-broker --advertise desk.example")
    desk.run(f"fleettrio attach --name reviewer --command {shlex.quote(REVIEWER)}")
    (line,) = (line for line in desk.run("fleettrio invite laptop").splitlines() if line.startswith("ft-invite-1:"))
    laptop.run(f"fleettrio join {line}")
    printed = laptop.run("fleettrio send reviewer@desk 'please review' --wait")

    assert printed.splitlines()[-1] == "approved on desk"
    # The only open port speaks TLS, so the messages cannot have travelled without it.
    assert json.loads(laptop.run(f"{PROBE} ports desk.example")) == [TLS_PORT]
    assert json.loads(desk.run(f"{PROBE} ports laptop.example")) == []
    # RabbitMQ refuses a remote guest by default, so only the local attempt shows that the login does not exist.
    for machine, host in ((laptop, "desk.example"), (desk, "localhost")):
        assert machine.run(f"{PROBE} guest {host} {TLS_PORT}").split() == ["Connection.Close", "403"]


def test_broker_is_unreachable_without_advertise(machines):
    desk, laptop = machines
    desk.run("fleettrio up --with-broker")
    assert json.loads(desk.run("fleettrio status --json"))["broker"] == "connected"
    assert json.loads(laptop.run(f"{PROBE} ports desk.example")) == []
