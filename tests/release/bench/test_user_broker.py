"""`bench --broker` in the virtual host of a live fleet, whose hosts have the same names as the benchmark's."""

import contextlib
import re
import secrets
import signal
import subprocess

import psutil
import pytest

from fleettrio.bench.results import read_results
from fleettrio.bench.user_broker import PATTERN
from fleettrio.core.model.topology import DEAD_LETTERS, REPORTED_DEAD_LETTERS
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import clean_environment, end_process
from tests.support.e2e.calls import attach, send, take_texts
from tests.support.small_headline import small_headline

pytestmark = pytest.mark.needs_rabbitmq("runs rabbitmqctl")

PASSWORD = "s3cr/et#w0rd"
FAILS = """\
from fleettrio.bench.benchmarks import tasks
from fleettrio.bench.processes import MeasurementFailed
def fail(*_, **__): raise MeasurementFailed("planted")
tasks.measure_batch = fail
"""


@pytest.fixture(scope="module")
def live(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        yield fleet


def topology(fleet):
    """Return the names of each exchange, queue and binding in the fleet's virtual host."""
    listings = (
        ("list_exchanges", "name"),
        ("list_queues", "name"),
        ("list_bindings", "source_name", "destination_name"),
    )
    return {
        (command, *line.split())
        for command, *columns in listings
        for line in fleet.broker.rabbitmqctl("-s", command, "-p", fleet.vhost, *columns).splitlines()
    }


def new_login(fleet, configure=".*", write=".*", read=".*"):
    user = f"user-{secrets.token_hex(3)}"
    fleet.broker.add_user(user, PASSWORD, fleet.vhost, configure, write, read)
    return user


@contextlib.contextmanager
def bench(fleet, user, folder, *options, password=PASSWORD, prelude=""):
    """Start the benchmark, which could not start a RabbitMQ, and check afterwards that it has left no file."""
    uri = fleet.broker.uri(user, fleet.vhost, password=password, secure=True)
    command = small_headline("--broker", uri, "--ca-file", fleet.broker.ca_file, *options, prelude=prelude)
    env = clean_environment() | {"RABBITMQ_SBIN": str(folder), "TMPDIR": str(folder)}
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            yield process
        finally:
            end_process(process)
    assert not list(folder.glob("ft-*"))


def wait_measuring(process):
    """Wait until both hosts and an agent run, and return their processes."""
    seen = ""
    while "warming up" not in seen:
        seen += (line := process.stdout.readline())
        assert line, seen
    return psutil.Process(process.pid).children(recursive=True)


@pytest.fixture
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("b")  # short enough for sockets


def test_live_fleet_notices_nothing_and_no_password_is_shown(live, folder):
    alpha, beta = live["alpha"], live["beta"]
    token = attach(beta, "worker")
    beta.stop()  # its queues now have no consumer that would lock the benchmark out
    send(alpha, "worker@beta", "waits at the broker")
    before, status = topology(live), alpha.status()

    with bench(live, new_login(live), folder, "--json", folder / "run.json") as process:
        children = wait_measuring(process)
        visible = [(child.cmdline(), child.environ()) for child in children]
        process.send_signal(signal.SIGSTOP)
        added = topology(live) - before
        process.send_signal(signal.SIGCONT)
        printed = process.communicate()[0]

    assert process.returncode == 0, printed
    run = read_results(folder / "run.json")
    assert [row.id for row in run.results] == ["latency.baseline", "hop.baseline", "hop.baseline.cpu", "tasks.rate"]
    assert all(row.measured and not row.status for row in run.results)
    assert len(children) >= 3
    assert not re.search("s3cr|w0rd", f"{visible} {printed} {run}")
    assert added
    assert all(re.match(PATTERN, name) for _, *names in added for name in names), added
    assert topology(live) == before

    after = alpha.status()
    assert (after.broker, after.broker_since) == ("connected", status.broker_since)
    assert {agent.address for agent in after.fleet.agents} == {agent.address for agent in status.fleet.agents}
    assert [live.broker.message_count(queue, live.vhost) for queue in (DEAD_LETTERS, REPORTED_DEAD_LETTERS)] == [0, 0]
    beta.up()
    live.wait_heard()
    assert list(take_texts(beta, token)) == ["waits at the broker"]


def test_rights_on_its_own_names_suffice(live, folder):
    user = new_login(live, PATTERN, PATTERN, PATTERN)
    (folder / "password").touch(0o600)
    (folder / "password").write_text(PASSWORD)
    with bench(live, user, folder, "--password-file", folder / "password", password="") as process:
        printed = process.communicate()[0]
    assert process.returncode == 0, printed
    assert f"refused for user '{user}'" not in live.broker.log_path.read_text()


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGHUP, "error"])
def test_nothing_is_left_after_an_early_end(live, folder, how):
    before = topology(live)
    with bench(live, new_login(live), folder, prelude=FAILS) as process:
        children = wait_measuring(process)
        if how != "error":
            process.send_signal(how)
        printed = process.communicate()[0]
    assert process.returncode == (3 if how == "error" else 130), printed
    assert topology(live) == before
    assert not psutil.wait_procs(children, timeout=30)[1]


@pytest.mark.parametrize("lacking", ["a host's login", "configure", "write", "read"])
def test_login_without_the_rights_is_refused_before_a_host_starts(live, folder, lacking):
    user, password = live.logins["alpha"] if " " in lacking else (new_login(live, **{lacking: "^$"}), PASSWORD)
    before = topology(live)
    with bench(live, user, folder, password=password) as process:
        printed = process.communicate()[0]
    assert process.returncode == 3
    assert PATTERN in printed
    assert "starting" not in printed
    assert topology(live) == before


def test_wrong_password_is_refused_and_not_shown(live, folder):
    with bench(live, new_login(live), folder, password="wr0ng") as process:
        printed = process.communicate()[0]
    assert (process.returncode, "wr0ng" in printed) == (8, False)
