"""After an upgrade, the old daemon keeps running until it is restarted."""

import json
import shutil
import urllib.request

import pytest

import fleettrio
from fleettrio._util.build_id import build_id
from fleettrio.errors import FAILED
from fleettrio.testing.dashboard import running_dashboard
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import BOUND_S
from fleettrio.transports.text.frame import unframe
from tests.compat.releases import OUTDATED, RELEASES, each_of, installed, sampled
from tests.support.e2e.calls import call, inbox, take
from tests.support.e2e.machines import machine
from tests.support.e2e.responders import new_agent, responding
from tests.support.e2e.teams import new_project


@pytest.fixture(scope="module")
def host(released, current):
    with Fleet(None, "alpha", env={"PYTHONPATH": str(released)}) as fleet:
        fleet["alpha"].env["PYTHONPATH"] = str(current)
        yield fleet["alpha"]


def asks_for_restart(host):
    """Return the verdict of `status` and `doctor`, which must agree."""
    (verdict,) = {
        any(check["reason"] == "daemon-outdated" for check in host.cli(command, "--json").json()["checks"])
        for command in ("status", "doctor")
    }
    return verdict


def test_current_commands_work_and_ask_for_a_restart(host):
    token = host.ok("attach", "--name", "worker", "--json").json()["token"]
    msg_id = host.ok("send", "worker", "hello", "--json").json()["messages"][0]["msg_id"]
    assert len(host.ok("inbox", "--take", "--wait", "50", "--json", token=token).json()["messages"]) == 1
    host.ok("reply", msg_id, "done", token=token)
    assert host.ok("status", "--json").json()["waiting"] == 1
    assert [reply.re for reply in take(host, None)] == [msg_id]
    assert asks_for_restart(host)


def test_projects_pools_and_batches_work(host, tmp_path):
    repo = new_project(tmp_path)
    worker = call(host, "attach", name="member", role="pool", cwd=repo.cwd).token
    listed = host.ok("list", "--json").json()["agents"]
    assert [agent["project"] for agent in listed if agent["name"] == "member"] == ["shop"]
    with responding(host, worker):
        assert host.ok("send", "member", "later", "--after", "1s", "--wait").text == "LATER"
        assert host.ok("send", "role:pool", "again", "--any", "--attempts", "2", "--wait").text == "AGAIN"
        for options in ([], ["--rerun-failed"]):
            host.ok("send", "member", "--each", "-", "--key", "batch", "--wait", *options, given=b"line\n")


def test_other_code_with_the_same_version_needs_a_restart(wheel, tmp_path):
    shutil.copytree(wheel / "fleettrio", tmp_path / "fleettrio")
    with Fleet(None, "alpha", env={"PYTHONPATH": str(tmp_path)}) as fleet:
        host = fleet["alpha"]
        assert host.status().build == build_id()  # a wheel and its checkout are the same build
        with (tmp_path / "fleettrio/core/gateway.py").open("a") as source:
            source.write("# from a later commit\n")
        assert asks_for_restart(host)
        host.stop()
        host.up()
        assert not asks_for_restart(host)


@each_of("0.1", OUTDATED)
def test_daemon_below_the_floor_is_only_diagnosed_and_restarted(released, current):
    with machine("alpha") as host:
        host.env["PYTHONPATH"] = str(released)
        host.ok("up")
        name, token = new_agent(host)
        host.env["PYTHONPATH"] = str(current)
        for command in (("send", name, "one"), ("list",), ("send", name, "--each", "-"), ("metrics",)):
            refused = host.cli(*command, given=b"line")
            assert (refused.code, "fleettrio restart" in refused.err.rpartition("hint:")[2]) == (FAILED, True), refused
        with pytest.raises(fleettrio.CallFailed) as raised:
            fleettrio.connect(home=host.env["FLEETTRIO_HOME"], token=token)
        assert raised.value.reason == "daemon-outdated"
        assert asks_for_restart(host)

        host.ok("restart")
        assert not asks_for_restart(host)
        assert take(host, token, 0) == []


@pytest.fixture
def installed_host(wheel):
    with Fleet(None, "alpha", env={"PYTHONPATH": str(installed(OUTDATED))}) as fleet:
        fleet["alpha"].env["PYTHONPATH"] = str(wheel)
        yield fleet["alpha"]


def test_installed_dashboard_asks_for_a_restart(installed_host):
    def fleet_error(origin, token):
        request = urllib.request.Request(f"{origin}api/events", headers={"Authorization": f"Bearer {token}"})  # noqa: S310
        with opener.open(request, timeout=BOUND_S) as events:
            updates = (json.loads(line.removeprefix(b"data: ")) for line in events if line.strip())
            return next(update["fleet_error"] for update in updates if "fleet_error" in update)

    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with running_dashboard(installed_host) as url:
        origin, _, token = url.partition("#token=")
        with opener.open(f"{origin}main.js", timeout=BOUND_S) as script:  # the wheel contains the page
            assert script.headers.get_content_subtype() == "javascript"
        assert fleet_error(origin, token)["reason"] == "daemon-outdated"
        installed_host.stop()
        installed_host.up()
        assert fleet_error(origin, token) is None


@each_of(*sampled(RELEASES))
def test_released_command_waits_through_the_current_daemon(released):
    """A script may keep using an earlier installation."""
    with Fleet(None, "alpha") as fleet:
        host = fleet["alpha"]
        host.env["PYTHONPATH"] = str(released)
        name, worker = new_agent(host)
        with host.popen("send", name, "one", "--wait", "--timeout", "60") as waiting:
            call(host, "reply", worker, re=take(host, worker)[0].msg_id, body=b"done")
            assert (waiting.stdout.read(), waiting.wait()) == (b"done", 0)
        assert inbox(host) == []


def test_repeated_key_prints_the_stored_reply(host):
    (name, worker), (_, lead) = new_agent(host), new_agent(host)
    for token, read in ((None, str), (lead, unframe)):
        arguments = ("send", name, "one", "--key", "k", "--wait", "--timeout", "60")
        with host.popen(*arguments, token=token) as waiting:
            call(host, "reply", worker, re=take(host, worker)[0].msg_id, body=b"done")
            assert (read(waiting.stdout.read().decode()), waiting.wait()) == ("done", 0)
        assert read(host.ok(*arguments, token=token).text) == "done"


def test_python_request_waits_for_its_reply(host):
    (name, worker), (_, lead) = new_agent(host), new_agent(host)
    with responding(host, worker), fleettrio.connect(home=host.env["FLEETTRIO_HOME"], token=lead) as client:
        reply = client.request(name, "one", timeout_s=BOUND_S)
        assert (reply.text, client.wait(reply.re, timeout_s=BOUND_S).text) == ("ONE", "ONE")
