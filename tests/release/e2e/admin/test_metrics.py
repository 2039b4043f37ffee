"""The metrics of real daemons, read through the command, over HTTP and by a real Prometheus."""

import contextlib
import json
import re
import shutil
import subprocess
import urllib.error
import urllib.parse
import urllib.request

import pytest

from fleettrio.core.model.topology import DLX, MSG
from fleettrio.testing.bridge import carry_files
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import end_process
from fleettrio.testing.ports import held_port
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.bridged import BridgedFleet
from tests.support.e2e.broker_admin import replace_queue
from tests.support.e2e.calls import attach
from tests.support.e2e.forger import raw_client, valid_message
from tests.support.metrics import ALERTS, EXAMPLES, ROOT, Exposition, alert_names, promtool

DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
REFERENCE = {
    name: set(re.findall(r"\w+", labels))
    for name, labels in re.findall(
        r"^\| `(fleettrio_\w+)` \|([^|]*)\|", (ROOT / "docs/reference/metrics.md").read_text(), re.MULTILINE
    )
}
"""The documented labels of each metric."""
OPTIONAL = {
    part: {name for name in REFERENCE if name.startswith(f"fleettrio_{part}_") and not name.endswith("_total")}
    for part in ("bridge", "relay", "ssh")
}
OPTIONAL["broker"] = {
    f"fleettrio_{name}" for name in ("broker_topology_broken", "broker_waiting_messages", "dead_letters_stored")
}


def get(address, path):
    try:
        with DIRECT.open(f"http://{address}{path}", timeout=30) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        error.close()
        raise


@pytest.fixture
def new_address():
    with contextlib.ExitStack() as stack:
        yield lambda: f"127.0.0.1:{stack.enter_context(held_port()).getsockname()[1]}"


@contextlib.contextmanager
def prometheus(folder, address, targets):
    """Run Prometheus with the shipped configuration, at a faster pace, and yield a function that queries it."""
    config = (EXAMPLES / "prometheus.yml").read_text().replace("15s", "2s")
    (folder / "prometheus.yml").write_text(config.replace('["127.0.0.1:9464"]', json.dumps(targets)))
    shutil.copy(ALERTS, folder)

    def query(expression, label="instance"):
        with contextlib.suppress(OSError):  # it is still starting
            answer = json.loads(get(address, "/api/v1/query?" + urllib.parse.urlencode({"query": expression})))
            return {row["metric"].get(label): float(row["value"][1]) for row in answer["data"]["result"]}
        return {}

    options = "--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(["prometheus", *options], cwd=folder, stdout=log, stderr=log)
    try:
        yield query
    finally:
        end_process(process)


def assert_documented(metrics, *, without):
    """Assert that promtool accepts a scrape, and that it matches the reference except for optional parts."""
    promtool("check", "metrics", given=metrics.text)
    found = metrics.labels()
    assert found.keys() == REFERENCE.keys() - {name for part in (*without, "ssh") for name in OPTIONAL[part]}
    for name, reasons in re.findall(r'fleettrio_(\w+)\{\s*reason[=!~]+"(.+?)"', ALERTS.read_text()):
        assert all(metrics(name, reason=reason) >= 0 for reason in reasons.split("|"))  # the rules' series exist
    assert {name: labels for name, labels in found.items() if labels and labels != REFERENCE[name]} == {}


def test_prometheus_shows_an_overflow_and_a_dead_letter(broker, tmp_path, new_address):
    fleet = Fleet(broker, "alpha", "beta", "gamma")
    alpha, beta, gamma = fleet.hosts.values()  # the dead-letter reporter, the sender and the recipient
    alpha.env["FLEETTRIO_METRICS_LISTEN"] = reporter = new_address()
    beta.env["FLEETTRIO_METRICS_LISTEN"] = sender = new_address()
    with fleet:
        attach(gamma, "worker", takes="pull")
        wait_until("the inbox is open", lambda: gamma.agent("worker@gamma").inbox == "open")
        gid = wait_until("beta knows the worker", lambda: beta.agent("worker@gamma")).gid
        gamma.stop()
        for host in (alpha, beta):
            wait_until("gamma is offline", lambda host=host: Exposition.of(host)("peer_online", peer="gamma") == 0)

        def limit_queue(overflow):
            arguments = {"x-dead-letter-exchange": DLX, "x-max-length": 1, "x-overflow": overflow}
            replace_queue(fleet, f"agent.{gid}.inbox.v2.gamma", arguments, (MSG, gid))
            return [beta.cli("send", "worker@gamma", body).code for body in ("first", "second")]

        with prometheus(tmp_path, new_address(), [reporter, sender]) as query:
            wait_until("both are scraped", lambda: query("up") == {reporter: 1, sender: 1})
            connected = "fleettrio_broker_state{state='connected'}"  # a scrape that times out hides every series
            wait_until("both are connected", lambda: query(connected) == {reporter: 1, sender: 1})
            online = "fleettrio_peer_online{peer='gamma'}"
            wait_until("both miss gamma", lambda: query(online) == {reporter: 0, sender: 0})
            assert query("ALERTS{alertstate='firing'}") == {}

            assert limit_queue("reject-publish") == [0, 3]
            limit_queue("drop-head")
            gamma.up()  # the dropped message fails only once its host has confirmed that it lacks it

            outcomes = f"fleettrio_sent_outcomes_total{{instance='{sender}',reason!=''}} > 0"
            wait_until("both overflows", lambda: query(outcomes, "reason") == {"nacked": 1, "overflow": 1})
            wait_until(
                "the dead letter", lambda: query("fleettrio_dead_letters_total{reason='maxlen'}").get(reporter) == 1
            )
            firing = "count by (alertname) (ALERTS{alertstate='firing'})"
            expected = {"FleettrioOverflow": 2, "FleettrioDeadLetters": 1}
            wait_until("the alerts fire", lambda: query(firing, "alertname") == expected)
        promtool("check", "metrics", given=get(reporter, "/metrics"))


def test_forged_messages_are_counted_and_add_no_series(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet.hosts.values()
        gid, before = alpha.agent("human@alpha").gid, Exposition.of(alpha)
        with raw_client(fleet) as raw:
            for number in range(3):
                stranger = valid_message(beta, gid)
                stranger.fields["host"] = f"invented-{number}"
                assert stranger.send(raw) == "ack"
                assert valid_message(beta, gid, kind="INVENTED" + "X" * number).send(raw) == "ack"
        wait_until("all are dead-lettered", lambda: Exposition.of(alpha)("dead_letters_discarded_total") >= 3)
        wait_until("all are processed", lambda: Exposition.of(alpha)("dead_letters_total", reason="unverified") == 3)
        after = Exposition.of(alpha)
        assert [after("refusals_total", reason=reason) for reason in ("unknown-host", "unknown-kind")] == [3, 3]
        assert after.series() == before.series()


def test_command_needs_no_endpoint_terminal_or_token():
    with Fleet(None, "solo", more="[limits]\ninbox_messages = 2\n") as fleet:
        solo = fleet["solo"]
        token = attach(solo, "worker", takes="pull")
        assert [solo.cli("send", "worker", f"task {number}").code for number in range(3)] == [0, 0, 3]
        metrics = Exposition(solo.ok("metrics", token="").text)
        promtool("check", "metrics", given=metrics.text)
        assert (metrics("inbox_messages"), metrics("inbox_bytes"), metrics("inboxes_full")) == (2, 12, 1)
        assert metrics("agent_inbox_full", agent="worker") == metrics("sent_outcomes_total", reason="inbox-full") == 1
        assert metrics("inbox_oldest_age_seconds") > 0
        assert metrics("store_size_bytes") > 0
        assert metrics.labels()["fleettrio_broker_state"] == set()  # no series, and so no alert

        solo.stop()
        assert solo.cli("metrics").code == 7
        solo.up()
        solo.ok("inbox", "--take", token=token)
        metrics = Exposition(solo.ok("metrics", "--json").json()["text"])
        assert metrics("sent_outcomes_total") == metrics("received_outcomes_total", state="drained") == 2
        assert metrics("received_messages_total") == metrics("inbox_oldest_age_seconds") == 0


def test_daemon_does_not_start_if_its_port_is_in_use():
    with Fleet(None, "solo") as fleet, held_port() as other:
        fleet["solo"].stop()
        other.listen()
        env = {"FLEETTRIO_METRICS_LISTEN": (port := str(other.getsockname()[1]))}
        assert fleet["solo"].cli("config", "show", "--json", env=env).json()["metrics"] == {"listen": port}
        result = fleet["solo"].cli("up", "--foreground", env=env)
        assert result.code == 2
        assert result.err.startswith("error: metrics.listen:")


def test_bridge_backlog():
    with BridgedFleet(None, "near", "far") as fleet:
        near, far = fleet.hosts.values()
        carry_files(far, near)
        wait_until("near knows far", lambda: near.agent("human@far"))
        for number in range(3):
            near.ok("send", "human@far", str(number) * 1000)
        wait_until("the backlog", lambda: Exposition.of(near)("bridge_backlog_bytes", peer="far") > 3000)
        wait_until("the messages", lambda: Exposition.of(near)("bridge_backlog_parcels", peer="far") >= 3)
        metrics = Exposition.of(near)
        assert metrics("bridge_courier_connected") == 0
        assert_documented(metrics, without=["relay", "broker"])
        carry_files(near, far)
        wait_until("no backlog", lambda: Exposition.of(near)("bridge_backlog_parcels", peer="far") == 0)


def test_relay_backlog(broker):
    with RegionFleet(broker, Region("world"), Region("eu", parent="world")) as fleet:
        relay = fleet.relay("eu")

        def state():
            metrics = Exposition.of(relay)
            return metrics("relay_link_up", region="world"), metrics("relay_backlog_messages", lane="data")

        wait_until("a counted backlog", lambda: fleet.status("eu").backlogs)
        wait_until("the link is up", lambda: state() == (1, 0))
        assert_documented(Exposition.of(relay), without=["bridge"])
        fleet.proxy("eu", "world").refuse()
        wait_until("the link is down", lambda: state() == (0, 0))
        for number in range(3):
            relay.ok("send", "human@world-relay", f"task {number}")
        wait_until("the backlog", lambda: state() == (0, 3))
        fleet.proxy("eu", "world").forward()
        wait_until("no backlog", lambda: state() == (1, 0))


def test_rules_use_only_metrics_of_the_reference():
    """The two tests above compare the reference with real scrapes."""
    used = set(re.findall(r"fleettrio_\w+", ALERTS.read_text()))
    assert len(used) >= len(alert_names())
    assert used <= REFERENCE.keys()
