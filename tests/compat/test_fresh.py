"""A released host never runs a fresh task, since it would use the old conversation."""

import subprocess
import sys

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import ReleasedFleet, restart_with

pytestmark = pytest.mark.slow
DECODE = """
import sys
from fleettrio.errors import MalformedEnvelope
from fleettrio.wire.envelope import decode_envelope
try:
    decode_envelope(sys.stdin.buffer.read())
except MalformedEnvelope:
    sys.exit(3)
"""


def test_it_is_refused_at_once_and_a_copy_that_arrives_anyway_is_unreadable(broker, released, current):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(released)}) as fleet:
        new = fleet["alpha"]
        restart_with(new, current)
        for host in fleet:
            host.ok("attach", "--name", "job", "--role", host.name, "--command", "cat")
        wait_until("alpha knows the agent", lambda: new.agent("job@beta"))
        for address in (["job@beta"], ["role:beta", "--any"]):
            assert new.cli("send", *address, "task", "--fresh").code == FAILED

        for options in ([], ["--fresh"]):
            new.ok("send", "job@alpha", "task", *options)
        new.stop()
        rows = new.rows("SELECT header FROM outbox WHERE kind = 'SEND' ORDER BY msg_id")
        command, env = [sys.executable, "-c", DECODE], {"PYTHONPATH": str(released)}
        assert [subprocess.run(command, input=row["header"], env=env).returncode for row in rows] == [0, 3]
