"""The options of `bench --broker`, and the confinement of its daemons to their own names."""

import subprocess
import sys

import pytest

from fleettrio.bench.isolation import recorded
from fleettrio.cli.main import run
from fleettrio.testing.hosts import clean_environment

DAEMON = """\
import sys, trio
from fleettrio.bench.isolation import isolate
isolate("own.", "amqp://localhost/", sys.argv[1])
from fleettrio.core.model import topology as t
from fleettrio.daemon.broker.declare import TopologyChannel
from fleettrio.errors import ProtocolMisuse

class Link:
    is_closed = False
    async def open_channel(self, **_): return self
    async def call(self, *_, **__): return "ok"

def declare(*resources): trio.run(TopologyChannel(Link()).declare, *resources)

declare(t.EXCHANGES, *t.shared_queues())
declare((), *t.fleet_file_queues("a", "1"))
for queue, bindings in (t.control_queue("a"), t.roster_queue("a", "1"), t.inbox_queue("a", t.InboxQueue("g"))):
    declare((), [queue], bindings)
try:
    declare((), [t.Queue("own.new", {})], [t.Binding("own.new", "fleet.msg", "#")])
except ProtocolMisuse:
    print("refused")
"""


def test_daemon_records_its_durable_names_and_refuses_the_fleets(tmp_path):
    record = str(tmp_path / "declared")
    done = subprocess.run([sys.executable, "-c", DAEMON, record], env=clean_environment(), capture_output=True)
    assert (done.returncode, done.stdout) == (0, b"refused\n"), done.stderr
    names = {kind: {name for each, name in recorded(record) if each == kind} for kind in ("exchange", "queue")}
    assert names["exchange"] == {f"own.fleet.{name}" for name in ("msg", "roster", "control", "dlx", "ops")}
    assert names["queue"] == {
        f"own.{name}"
        for name in ("fleet.dlq", "fleet.dlq.reported", "roster.a.fleet", "control.a", "agent.g.inbox.v2.a")
    }


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        ("hop --broker amqp://u:s3cret@127.0.0.1/v", 2),
        ("--record --broker amqp://u:s3cret@127.0.0.1/v", 2),
        ("--ca-file ca.pem", 2),
        ("--broker amqp://u@127.0.0.1/v", 2),
        ("amqp://u:s3cret@127.0.0.1/v", 2),
        ("--broker http://u:s3cret@127.0.0.1/v", 3),
        ("--broker amqp://u:s3cret@broker.invalid/v", 3),
        ("--broker amqps://u:s3cret@127.0.0.1/v --ca-file /no/such/file", 3),
    ],
)
def test_unusable_options_are_refused_without_the_password(arguments, code, monkeypatch, tmp_path, capsys):
    monkeypatch.setenv("FLEETTRIO_HOME", str(tmp_path))
    monkeypatch.setattr("fleettrio.bench.main.run_bench", lambda *_, **__: pytest.fail("it must not start"))
    assert run(["bench", *arguments.split()]) == code
    assert "s3cret" not in str(capsys.readouterr())
