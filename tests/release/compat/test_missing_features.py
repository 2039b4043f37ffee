"""A release works beside the features that it lacks. It is never sent an option that it would ignore."""

import subprocess
import sys

import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.errors import FAILED, UNKNOWN
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import before, mixed_fleet
from tests.support.e2e.attention import items
from tests.support.e2e.calls import attach, call, send, take, take_ids, wait_state
from tests.support.e2e.steering import refusal
from tests.support.e2e.teams import PROFILE, new_project

DECODE = """
import sys
from fleettrio.errors import MalformedEnvelope
from fleettrio.wire.envelope import decode_envelope
try:
    decode_envelope(sys.stdin.buffer.read())
except MalformedEnvelope:
    sys.exit(3)
"""


@pytest.fixture(scope="module")
def fleet(broker, released):
    with mixed_fleet(broker, released, more=PROFILE + 'groups = ["crew"]\n') as fleet:
        fleet["alpha"].ok("host", "grant", "alpha", "manage:beta", "spawn:shell", "stop")
        fleet.carry(fleet["beta"])
        yield fleet


@before("0.4")
def test_fresh_task_is_refused_at_once_and_a_copy_that_arrives_anyway_is_unreadable(fleet, released):
    new = fleet["alpha"]
    for host in fleet:
        attach(host, "job", role=host.name, command=["cat"])
    gid = wait_until("alpha knows the agent", lambda: new.agent("job@beta")).gid
    for address in (["job@beta"], ["role:beta", "--any"]):
        assert new.cli("send", *address, "task", "--fresh").code == FAILED

    sent = [send(new, "job@alpha", fresh=fresh).msg_id for fresh in (False, True)]
    new.stop()
    rows = new.rows("SELECT header FROM outbox WHERE msg_id IN (?, ?) ORDER BY msg_id", sent)
    assert new.rows("SELECT msg_id FROM outbox WHERE gid = ? OR pool = 'role:beta'", [gid]) == []
    new.up()
    fleet.wait_heard()
    command, env = [sys.executable, "-c", DECODE], {"PYTHONPATH": str(released)}
    assert [subprocess.run(command, input=row["header"], env=env).returncode for row in rows] == [0, 3]


@before("0.4")
def test_managed_host_is_named_as_too_old_and_nothing_is_done_there(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    attach(beta, "reader", seen_from=alpha)
    note = send(beta, "human@beta").msg_id
    wait_until("beta is too old", lambda: [item.reason for item in items(alpha, "unreached")] == ["unknown-kind"])
    assert alpha.cli("status", "--since", "1h").code == UNKNOWN
    assert alpha.cli("inbox", "--take", "--host", "beta").code == FAILED
    assert note in take_ids(beta, None)
    assert "beta" in alpha.ok("history", "reader@beta").err


@before("0.4")
def test_options_for_teams_neither_start_nor_stop_an_agent(fleet, tmp_path):
    repo = new_project(tmp_path)
    alpha, beta = fleet["alpha"], fleet["beta"]
    others = {one.name for one in call(beta, "list").agents if one.host == "beta"}
    wait_until("beta starts an agent", lambda: alpha.cli("spawn", "shell@beta", "--count", "1").code == 0)
    wait_until("alpha lists it", lambda: alpha.agent("shell@beta"))
    for command in (
        ("spawn", "shell@beta", "--from-here"),
        ("fetch", "shell@beta"),
        ("stop", "shell@beta", "--keep"),
        ("stop", "shell@beta", "--discard-ignored"),
        ("stop", "group:crew"),
        ("relaunch", "shell@beta"),
    ):
        done = alpha.cli(*command, cwd=repo.folder)
        assert (done.code, "update fleettrio on beta" in " ".join(done.err.split())) == (FAILED, True), done
    start = {"project": repo.head, "commit": repo.head}
    assert refusal(alpha, "spawn", profile="shell", host="beta", start=start).reason == "unknown-kind"
    started = [one for one in call(beta, "list").agents if one.host == "beta" and one.name not in others]
    assert [(one.name, one.status) for one in started] == [("shell", "idle")]
    alpha.ok("list")
    alpha.ok("stop", "shell@beta")


def complete_call(caller, worker, body, **fields):
    """Send a request, have it answered, and wait for the reply. Each party is a host, an address and a token."""
    (host, _, token), (other, address, other_token) = caller, worker
    task = send(host, address, body, token=token, **fields)
    take(other, other_token)
    call(other, "reply", other_token, re=task.msg_id, body=b"done")
    with host.client(token) as client:
        waited = client.call("wait", {"ids": [task.msg_id], "limit_s": 50})
        client.call("confirm", {"cursor": waited.cursor})
    assert [answer.body for answer in waited.answers] == [b"done"]


@before("0.3")
def test_calls_loops_and_budgets_with_a_released_host(fleet, released):
    new, old = fleet["alpha"], fleet["beta"]

    def party(host, name):
        return host, f"{name}@{host.name}", attach(host, name, seen_from=old if host is new else new)

    lead, worker = party(new, "lead"), party(old, "worker")
    for number in range(8):
        complete_call(lead, worker, f"step {number}", call=True)
    complete_call(party(old, "chief"), party(new, "helper"), "one step")

    sides = [party(new, "one"), party(old, "two")]
    for number in range(8):
        (host, _, token), (other, address, other_token) = sides[number % 2], sides[1 - number % 2]
        send(host, address, f"turn {number}", token=token)
        take(other, other_token)
    held = send(new, "two@beta", "turn 8", token=sides[0][2])
    assert wait_state(new, held.msg_id, "held").reason == "loop", "the release keeps its own limit"

    requests = {"send": {"to": ["two@beta"], "body": b"go on"}, "resume": {"target": held.trace_id}}
    for method, params in requests.items():
        with pytest.raises(CallFailed) as refused:
            call(new, method, budget=100, **params)
        assert (refused.value.exit_code, refused.value.reason) == (3, "unknown-kind")
        assert "update" in refused.value.hint

    # The release's own client sets no flag, and its calls through the current daemon are not a loop.
    send(new, "lead@alpha", "a task that makes all calls share one trace")
    take(new, lead[2])
    new.attach_filter("echo", "echo", "done")
    env = {"PYTHONPATH": str(released)}
    for _ in range(12):
        assert new.cli("send", "echo", "status?", "--wait", "--timeout", "60s", token=lead[2], env=env).code == 0


@before("0.3")
def test_workers_on_a_released_host_serve_a_pool(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    lead = attach(alpha, "pool-lead")
    attach(beta, "stopped", role="worker", seen_from=alpha)
    worker = attach(beta, "running", role="worker", seen_from=alpha)
    assert alpha.cli("send", "role:worker", "--any", "--budget", "60", "task").code == 3
    tasks = [send(alpha, "role:worker", f"task {number}", token=lead, any=True) for number in range(3)]
    for _ in tasks:  # the last one is withdrawn from the client that never fetches it
        (task,) = take(beta, worker)
        call(beta, "reply", worker, re=task.msg_id, body=b"done: " + task.body)
    assert {wait_state(alpha, task.msg_id, "answered").recipient for task in tasks} == {"running@beta"}
