"""Stored data, peers and command lines of the releases work with the current code."""

import json
import subprocess
import sys

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import clean_environment
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.architecture.sources import ROOT
from tests.compat.releases import BODY, RELEASES, ReleasedFleet, each_of, restart_with, sampled
from tests.support.e2e.calls import attach, send, take, take_texts, wait_state


@pytest.fixture
def fleet(broker, released):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(released)}) as fleet:
        yield fleet


def python(installation, *arguments, given="", env=None):
    env = {**(env or clean_environment()), "PYTHONPATH": str(installation)}
    command = [sys.executable, "-P", *arguments]
    done = subprocess.run(command, input=given, env=env, capture_output=True, text=True, timeout=BOUND_S)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("released", "shutdown"),
    [pytest.param("0.1", "stop", marks=pytest.mark.release), *((release, "kill") for release in RELEASES)],
    indirect=["released"],
)
def test_a_released_home_keeps_its_agents_tokens_messages_and_claims(fleet, current, shutdown):
    alpha, beta = fleet["alpha"], fleet["beta"]
    lead, worker = attach(alpha, "lead"), attach(alpha, "worker")
    gid = wait_until("beta knows the worker", lambda: beta.agent("worker@alpha")).gid
    read = send(alpha, "worker", "read", token=lead).msg_id
    assert take_texts(alpha, worker) == {"read": read}
    local = send(alpha, "worker", BODY, token=lead, key="once").msg_id
    remote = send(beta, "worker@alpha", "remote").msg_id
    wait_state(beta, remote, "held")
    scheduled = send(alpha, "worker", "scheduled", token=lead, after_s=3_600).msg_id
    claim = alpha.ok("claim", "task", "--json", token=worker).json()
    operator, hosts = alpha.operator_token, alpha.ok("host", "list", "--json").json()

    getattr(alpha, shutdown)()
    alpha.env["PYTHONPATH"] = str(current)
    alpha.up()
    restart_with(beta, current)

    assert alpha.agent("worker@alpha").gid == gid
    assert alpha.ok("host", "list", "--json").json()["owner_fingerprint"] == hosts["owner_fingerprint"]
    (kept,) = alpha.ok("claim", "--list", "--json", token=operator).json()["claims"]
    assert (kept["holder"], kept["fence"]) == ("worker@alpha", claim["fence"])
    assert alpha.cli("claim", "task", token=lead).code == 3
    alpha.ok("release", "task", token=worker)
    assert alpha.ok("claim", "task", "--json", token=lead).json()["fence"] > claim["fence"]
    assert send(alpha, "worker", BODY, token=lead, key="once").msg_id == local
    assert take_texts(alpha, worker) == {BODY: local, "remote": remote}
    alpha.ok("reply", remote, "done", token=worker)
    wait_state(beta, remote, "answered")
    assert_exchange(alpha, beta)

    alpha.stop()
    alpha.up({"FLEETTRIO_CLOCK_OFFSET_MS": "3600000"})
    assert take_texts(alpha, worker) == {"scheduled": scheduled}
    assert take(alpha, worker, 0) == []


def test_a_released_owner_and_an_upgraded_member_exchange_messages(fleet, current):
    restart_with(fleet["beta"], current)
    assert_exchange(*fleet)


def assert_exchange(alpha, beta):
    lead = attach(alpha, "chief")
    worker = attach(beta, "worker")
    wait_until("both agents are known", lambda: alpha.agent("worker@beta") and beta.agent("chief@alpha"))

    sent = send(alpha, "worker@beta", BODY, token=lead).msg_id
    assert take_texts(beta, worker) == {BODY: sent}
    wait_state(alpha, sent, "drained", token=lead)
    beta.ok("reply", sent, "done", token=worker)
    assert list(take_texts(alpha, lead)) == ["done"]
    wait_state(alpha, sent, "answered", token=lead)
    assert alpha.ok("claim", "beta:task", "--json", token=lead).json()["granted"]
    assert beta.cli("claim", "task", token=worker).code == 3


def test_the_wheel_contains_every_module(wheel):
    assert {file.relative_to(wheel) for file in wheel.glob("fleettrio/**/*.py")} == {
        file.relative_to(ROOT / "src") for file in ROOT.glob("src/fleettrio/**/*.py")
    }


@each_of(*sampled(RELEASES))
def test_command_lines_written_by_the_released_setup_still_work(released, wheel):
    with Fleet(None, "alpha", env={"PYTHONPATH": str(wheel)}) as fleet:
        alpha = fleet["alpha"]
        scripts = [[installation / "bin/fleettrio-hook"] for installation in (released, wheel)]
        for number, hook in enumerate([*scripts, ["-m", "fleettrio.clients.hook"], [wheel / "bin/fleettrio", "hook"]]):
            name = f"worker-{number}"
            env = {
                **alpha.env,
                "FLEETTRIO_TOKEN": attach(alpha, name, harness="claude"),
            }
            event = {"hook_event_name": "UserPromptSubmit", "prompt": "hi", "session_id": name}
            assert alpha.agent(f"{name}@alpha").status != "working"
            python(wheel, *hook, "claude", given=json.dumps(event), env=env)
            assert alpha.agent(f"{name}@alpha").status == "working"
        python(wheel, released / "bin/fleettrio", "mcp", "--names", "seed4", env=env)
