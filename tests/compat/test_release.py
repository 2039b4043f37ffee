"""Stored data, peers and command lines of the releases work with the current code."""

import base64
import json
import subprocess
import sys

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import clean_environment
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.architecture.sources import ROOT
from tests.compat.releases import ReleasedFleet, restart_with

pytestmark = pytest.mark.slow

BODY = "two lines\nwith ünïcode\n".encode()


@pytest.fixture
def fleet(broker, released):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(released)}) as fleet:
        yield fleet


def call(host, *arguments, **options):
    return host.ok(*arguments, "--json", **options).json()


def attach(host, name):
    return call(host, "attach", "--name", name)["token"]


def send(host, token, to, *options, body=BODY):
    return call(host, "send", to, "-", *options, token=token, given=body)["messages"][0]["msg_id"]


def take(host, token, wait="50"):
    messages = call(host, "inbox", "--take", *(("--wait", wait) if wait else ()), token=token)["messages"]
    return [(message["msg_id"], base64.b64decode(message["body"])) for message in messages]


def wait_state(host, token, msg_id, state):
    wait_until(
        f"{msg_id} is {state}",
        lambda: host.cli("show", msg_id, "--json", token=token).json()["messages"][0]["state"] == state,
    )


def python(installation, *arguments, given="", env=None):
    env = {**(env or clean_environment()), "PYTHONPATH": str(installation)}
    command = [sys.executable, "-P", *arguments]
    done = subprocess.run(command, input=given, env=env, capture_output=True, text=True, timeout=BOUND_S)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("released", "shutdown"), [("0.1", "stop"), ("0.1", "kill"), ("0.2", "kill")], indirect=["released"]
)
def test_a_released_home_keeps_its_agents_tokens_messages_and_claims(fleet, current, shutdown):
    alpha, beta = fleet["alpha"], fleet["beta"]
    lead, worker = attach(alpha, "lead"), attach(alpha, "worker")
    gid = wait_until("beta knows the worker", lambda: beta.agent("worker@alpha")).gid
    read = send(alpha, lead, "worker", body=b"read")
    assert take(alpha, worker) == [(read, b"read")]
    local = send(alpha, lead, "worker", "--key", "once")
    remote = send(beta, None, "worker@alpha", body=b"remote")
    wait_state(beta, None, remote, "held")
    scheduled = send(alpha, lead, "worker", "--after", "1h", body=b"scheduled")
    claim = call(alpha, "claim", "task", token=worker)
    operator, hosts = alpha.operator_token, call(alpha, "host", "list")

    getattr(alpha, shutdown)()
    alpha.env["PYTHONPATH"] = str(current)
    alpha.up()

    assert alpha.agent("worker@alpha").gid == gid
    assert call(alpha, "host", "list")["owner_fingerprint"] == hosts["owner_fingerprint"]
    (kept,) = call(alpha, "claim", "--list", token=operator)["claims"]
    assert (kept["holder"], kept["fence"]) == ("worker@alpha", claim["fence"])
    assert alpha.cli("claim", "task", token=lead).code == 3
    alpha.ok("release", "task", token=worker)
    assert call(alpha, "claim", "task", token=lead)["fence"] > claim["fence"]
    assert send(alpha, lead, "worker", "--key", "once") == local
    assert sorted(take(alpha, worker)) == sorted([(local, BODY), (remote, b"remote")])
    alpha.ok("reply", remote, "done", token=worker)
    wait_state(beta, None, remote, "answered")

    alpha.stop()
    alpha.up({"FLEETTRIO_CLOCK_OFFSET_MS": "3600000"})
    assert take(alpha, worker) == [(scheduled, b"scheduled")]
    assert take(alpha, worker, wait=None) == []


@pytest.mark.parametrize("upgraded", ["alpha", "beta"])
def test_a_released_and_a_current_host_exchange_messages(fleet, current, upgraded):
    restart_with(fleet[upgraded], current)
    alpha, beta = fleet["alpha"], fleet["beta"]
    lead, worker = attach(alpha, "lead"), attach(beta, "worker")
    wait_until("both agents are known", lambda: alpha.agent("worker@beta") and beta.agent("lead@alpha"))

    sent = send(alpha, lead, "worker@beta")
    assert take(beta, worker) == [(sent, BODY)]
    wait_state(alpha, lead, sent, "drained")
    beta.ok("reply", sent, "done", token=worker)
    assert [body for _, body in take(alpha, lead)] == [b"done"]
    wait_state(alpha, lead, sent, "answered")
    assert call(alpha, "claim", "beta:task", token=lead)["granted"]
    assert beta.cli("claim", "task", token=worker).code == 3


def test_the_wheel_contains_the_aliases_and_every_module(current):
    python(current, "-c", "import fleettrio.api.schema.people")
    assert {file.relative_to(current) for file in current.glob("fleettrio/**/*.py")} == {
        file.relative_to(ROOT / "src") for file in ROOT.glob("src/fleettrio/**/*.py")
    }


def test_command_lines_written_by_the_released_setup_still_work(released, current):
    with Fleet(None, "alpha", env={"PYTHONPATH": str(current)}) as fleet:
        alpha = fleet["alpha"]
        scripts = [[installation / "bin/fleettrio-hook"] for installation in (released, current)]
        for number, hook in enumerate(
            [*scripts, ["-m", "fleettrio.clients.hook"], [current / "bin/fleettrio", "hook"]]
        ):
            name = f"worker-{number}"
            env = {
                **alpha.env,
                "FLEETTRIO_TOKEN": call(alpha, "attach", "--name", name, "--harness", "claude")["token"],
            }
            event = {"hook_event_name": "UserPromptSubmit", "prompt": "hi", "session_id": name}
            assert alpha.agent(f"{name}@alpha").status != "working"
            python(current, *hook, "claude", given=json.dumps(event), env=env)
            assert alpha.agent(f"{name}@alpha").status == "working"
        python(current, released / "bin/fleettrio", "mcp", "--names", "seed4", env=env)
