"""The Python client between two hosts, through a real broker."""

import threading

import pytest

import fleettrio
from fleettrio._util.observe import FAILPOINT_EXIT, FAILPOINT_VARIABLE
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import BOUND_S, wait_until


@pytest.fixture(scope="module")
def fleet(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        yield fleet


@pytest.fixture
def pair(fleet, background, connect, request):
    """An agent on alpha and one on beta, and a new group that has the latter as its member."""
    group = f"group{abs(hash(request.node.name))}"
    caller, worker = connect(fleet["alpha"]), connect(fleet["beta"], groups=[group])
    wait_until("alpha lists the worker", lambda: worker.address in [agent.address for agent in caller.agents()])
    wait_until("beta lists the caller", lambda: caller.address in [agent.address for agent in worker.agents()])
    return caller, worker, group


def test_request_ask_and_claim_cross_hosts(pair, background):
    caller, worker, group = pair
    inbox = worker.inbox()
    for call, body in [(caller.request, "job"), (caller.ask, "question")]:
        future = background(call, worker.address, body)
        message = next(inbox)
        message.reply(message.text.upper())
        reply = future.result(BOUND_S)
        assert (reply.sender, reply.text) == (worker.address, body.upper())
    with caller.claim(f"beta:{group}"), pytest.raises(fleettrio.ClaimHeld):
        worker.claim(group)
    assert worker.claim(group).key == f"beta:{group}"


@pytest.mark.parametrize("form", ["blocking"])
def test_running_task_is_not_reported_as_cancelled(fleet, pair, background):
    (caller, worker, _), alpha, release = pair, fleet["alpha"], threading.Event()
    background(worker.serve, lambda _: str(release.wait(BOUND_S)))
    task = caller.send(worker.address, "job", wants_reply=True)
    try:
        wait_until("alpha sees it working", lambda: alpha.agent(worker.address).status == "working")
        cancelled = alpha.cli("cancel", task.id)
    finally:
        release.set()
    assert (cancelled.code, "fleettrio show" in cancelled.err) == (6, True)
    assert caller.wait(task.id).text == "True"


@pytest.mark.release_variants
@pytest.mark.parametrize("form", ["blocking"])
@pytest.mark.parametrize(
    ("call", "failpoint"),
    [("send", "S1-recorded"), ("send", "S2-written"), ("broadcast", "S1-recorded"), ("broadcast", "R2-committed")],
)
def test_sender_crash_delivers_exactly_once(fleet, pair, background, connect, call, failpoint):
    caller, worker, group = pair
    alpha = fleet["alpha"]
    connect(alpha, groups=[group])  # a local member, whose copy is committed before the broadcast is published
    alpha.stop()
    alpha.up({FAILPOINT_VARIABLE: failpoint})
    send = {
        "send": lambda: caller.send(worker.address, "once"),
        "broadcast": lambda: caller.broadcast("once", group=group),
    }
    future = background(send[call])
    assert alpha.wait_end() == FAILPOINT_EXIT
    alpha.begin()
    sent = future.result(BOUND_S)
    last = caller.send(worker.address, "last")
    assert [worker.receive(BOUND_S).id for _ in range(2)] == [sent.id, last.id]
    assert worker.receive(0) is None


@pytest.mark.parametrize("form", ["blocking"])
def test_send_without_a_broker_connection_raises(fleet, pair):
    caller, worker, _ = pair
    alpha = fleet["alpha"]
    alpha.stop()
    alpha.up({"FLEETTRIO_BROKER_USER": "nobody"}, broker=("refused-login",))
    try:
        for call in (caller.send, caller.ask):
            with pytest.raises(fleettrio.MessageFailed) as raised:
                call(worker.address, "hello")
            assert raised.value.reason == "broker-unreachable"
    finally:
        alpha.stop()
        alpha.up()
