"""`fleettrio erase` across a crash, and during a turn in a terminal."""

import secrets

import pytest

from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send, take, wait_state
from tests.support.e2e.erasing import EVERYWHERE, erase, send_file, traces, wait_confirmed
from tests.support.e2e.hooked_agent import HookedAgent


@pytest.fixture
def secret():
    return f"pw{secrets.token_hex(12)}"


def test_an_offline_host_erases_after_both_have_restarted(fleet, secret, tmp_path):
    alpha, beta = fleet
    address = "worker@beta"
    token = attach(beta, "worker")
    delivered = send(alpha, address, secret).msg_id
    take(beta, token)
    beta.stop()
    (path := tmp_path / "notes.txt").write_text(secret)
    in_transit = send_file(alpha, address, path, secret)
    for msg_id in (delivered, in_transit):
        assert erase(alpha, msg_id) == (6, {"alpha": "erased", "beta": "pending"})
    assert traces(secret, alpha) == []
    alpha.kill()
    alpha.up()
    beta.up()
    for msg_id in (delivered, in_transit):
        wait_confirmed(alpha, msg_id)
    after = send(alpha, address, "after")
    assert [message.msg_id for message in take(beta, token)] == [after.msg_id]
    assert traces(secret, alpha, beta) == []


def test_a_task_that_a_client_is_working_on_leaves_no_trace(fleet, room, secret):
    alpha, beta = fleet["alpha"], fleet["beta"]
    agent = HookedAgent.start(room, beta, "holder", "--hold")
    wait_until("alpha lists it", lambda: alpha.agent("holder@beta"))
    task = send(alpha, "holder@beta", f"log in with {secret}")
    agent.wait_turns(1)
    wait_state(alpha, task.msg_id, "injected")
    assert erase(alpha, task.short) == EVERYWHERE
    assert traces(secret, alpha, beta) == []
    assert secret not in repr(call(beta, "peek", agent="holder").task) + beta.ok("list", "--json").text
    agent.end()
    wait_state(alpha, task.msg_id, "ended")
    assert traces(secret, alpha, beta) == []
