"""Workers that fail or crash, and what their senders are told."""

import shlex
import subprocess
import sys

import pytest

import fleettrio
from fleettrio.errors import FAILED, UNKNOWN
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.support.e2e.calls import attach, send, take_ids, view, wait_injected
from tests.support.e2e.following import waited
from tests.support.e2e.mcp_clients import sdk_client

WORKER = """
import os, fleettrio
with fleettrio.connect() as client:
    for _, message in zip(range(2), client.inbox()):
        if message.text == "poison":
            os._exit(1)
        message.reply(message.text.upper())
"""


def test_fail_raises_in_the_sender_and_acknowledges_the_message(host, background, connect):
    caller, worker = connect(host), connect(host)
    request = background(caller.request, worker.address, "ping")
    worker.receive(BOUND_S).fail("no\x07\ndisk")
    with pytest.raises(fleettrio.MessageFailed) as raised:
        request.result(BOUND_S)
    (delivery,) = raised.value.deliveries
    assert (raised.value.reason, delivery.detail, delivery.exit_code) == ("worker-failed", "no disk", FAILED)
    assert "no disk" in str(raised.value)
    assert worker.receive(0) is None


def test_a_script_reports_a_failure_after_taking_its_message(host):
    token = attach(host, "shell")
    task = send(host, "shell").msg_id
    assert take_ids(host, token) == [task]
    assert host.cli("reply", task, "--failed", "x", "--attach", __file__, token=token).code == 2
    host.ok("reply", task, "--failed", "no disk", token=token)
    assert waited(host, task) == (FAILED, "worker-failed", [])


def test_a_failure_is_saved_while_the_daemon_is_down(host, tmp_path):
    reply = f"env -u FLEETTRIO_MSG_ID {shlex.join(COMMAND)} reply $FLEETTRIO_MSG_ID"  # so that it does not wait first
    script = f"cat >/dev/null; until test -e go; do sleep 0.05; done; {reply} --failed why; touch saved"
    (tmp_path / "run").write_text(script)
    host.ok("attach", "--name", "command", "--command", "sh run", cwd=tmp_path)
    task = send(host, "command").msg_id
    wait_injected(host, task)
    host.stop()
    try:
        (tmp_path / "go").touch()
        wait_until("it is saved", (tmp_path / "saved").exists)
    finally:
        host.up()
    assert (waited(host, task), view(host, task).detail) == ((FAILED, "worker-failed", []), "why")


@pytest.mark.parametrize(("name", "first"), [("dies-at-once", "0"), ("reads-all", "open(0).read()")])
def test_a_command_that_dies_reports_its_code_and_traceback(host, name, first):
    host.ok("attach", "--name", name, "--command", f"{sys.executable} -c '{first}; {{}}[7]'")
    task = send(host, name).msg_id
    assert waited(host, task) == (FAILED, "error", [])
    assert "code 1" in view(host, task).detail
    assert view(host, task).detail.endswith("KeyError: 7")


def test_the_tasks_behind_a_message_that_crashes_its_worker_are_reached(host):
    token = attach(host, "crashes", role="crasher")
    poison, *good = (send(host, "role:crasher", text, any=True).msg_id for text in ("poison", "a", "b"))
    with fleettrio.connect(home=host.env["FLEETTRIO_HOME"], token=token) as client:
        assert client.receive(BOUND_S).id == poison
        host.stop()  # which does not count
    host.up()
    env = host.env | {"FLEETTRIO_TOKEN": token}
    for _ in range(5):
        wait_until("it is queued", lambda: view(host, poison).state == "held")
        assert subprocess.call([sys.executable, "-c", WORKER], env=env) == 1
    assert waited(host, poison) == (UNKNOWN, "deliveries", [])
    assert host.ok("show", poison, "--body", token=token).text == "poison"
    assert subprocess.call([sys.executable, "-c", WORKER], env=env) == 0
    assert [waited(host, task) for task in good] == [(0, "", ["A"]), (0, "", ["B"])]


async def test_a_model_reports_a_failure_with_the_reply_tool(host):
    token = attach(host, "model")
    task = send(host, "model").msg_id
    async with sdk_client(host, token) as client:
        await client.call_tool("fleet_poll", {})
        assert not (await client.call_tool("fleet_reply", {"id": task, "text": "no", "failed": True})).is_error
    assert waited(host, task) == (FAILED, "worker-failed", [])
