"""Calls cross between a release and the current code, loops between them end, and budgets are refused."""

import pytest

from fleettrio.client.connection import CallFailed
from tests.compat.releases import ReleasedFleet, before_0_3, restart_with
from tests.support.e2e.calls import attach, call, send, take, wait_state

pytestmark = pytest.mark.slow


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


@before_0_3
def test_calls_loops_and_budgets_with_a_released_host(broker, released, current):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(released)}) as fleet:
        new, old = fleet["alpha"], fleet["beta"]
        restart_with(new, current)
        fleet.wait_heard()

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
        new.env["PYTHONPATH"] = str(released)
        for _ in range(12):
            new.ok("send", "echo", "status?", "--wait", "--timeout", "60s", token=lead[2])
