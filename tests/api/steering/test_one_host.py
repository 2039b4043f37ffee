"""Watching and interrupting a `--command` agent on one host, with commands and MCP tools."""

import json
import signal

import pytest
import trio

from fleettrio import CallFailed
from fleettrio.testing.hosts import COMMAND
from tests.support.e2e.calls import attach, call, send, take
from tests.support.e2e.mcp_clients import sdk_client, tool_data, tool_error
from tests.support.e2e.stuck import STUCK, attach_builder, wait_stuck
from tests.support.in_process import InProcessFleet


@pytest.fixture(scope="module")
def host():
    with InProcessFleet("alpha", standalone=True) as fleet:
        yield fleet["alpha"]


@pytest.fixture
def builder(host):
    return attach_builder(host)


def test_a_late_cancel_leads_to_an_interrupt(host, builder):
    task, queued = send(host, builder, STUCK), send(host, builder, "build the docs")
    wait_stuck(host, builder)
    text = host.ok("peek", builder).text
    assert all(part in text for part in (f"stuck on {task.short}", queued.short, "build the docs"))
    late = host.cli("cancel", task.short)
    assert (late.code, f"fleettrio cancel {task.short} --interrupt" in late.err) == (3, True)

    assert host.ok("cancel", task.short, "--interrupt", "--json").json()["interrupted"] == [builder]

    assert host.ok("wait", queued.short).json()["replies"][0]["text"] == "done"
    assert host.cli("cancel", task.short, "--interrupt").code == 3
    assert [host.cli(command, builder).code for command in ("approve", "deny")] == [3, 3]


def test_a_message_that_a_pull_client_has_fetched_is_not_interruptible(host):
    token, task = attach(host, "puller"), send(host, "puller", "build the docs")
    take(host, token)
    with pytest.raises(CallFailed) as failed:
        call(host, "cancel", None, id=task.short, interrupt=True)
    assert failed.value.reason == "not-interruptible"


def test_an_interrupt_ends_the_senders_wait(host, builder):
    with host.popen("send", builder, STUCK, "--wait", "--json", token=attach(host, "waiter")) as sender:
        task = wait_stuck(host, builder).task
        assert host.ok("interrupt", builder, "--json").json()["tasks"] == [task.msg_id]
        assert (sender.wait(60), json.load(sender.stdout)["messages"][0]["state"]) == (3, "ended")


def test_follow_continues_after_a_daemon_restart(host, builder):
    with host.popen("peek", builder, "-f", "--json") as follower:
        try:
            reports = map(json.loads, follower.stdout)
            assert next(reports)["task"] is None
            host.stop()
            host.up()
            task = send(host, builder, STUCK)
            assert any(f"stuck on {task.short}" in report["output"] for report in reports)
            host.ok("interrupt", builder)
            assert any(report["status"] == "idle" and not report["task"] for report in reports)
        finally:
            follower.send_signal(signal.SIGINT)
        assert follower.wait(60) == 0


async def test_an_agent_cancels_and_interrupts_only_its_own_tasks(host, builder):
    async with sdk_client(host, attach(host, "lead")) as lead, sdk_client(host, attach(host, "other")) as other:
        sent = await lead.call_tool("fleet_send", {"to": builder, "texts": [STUCK, "build"]})
        running, queued = tool_data(sent)["batch"]
        wait_stuck(host, builder)
        recalled = tool_data(await lead.call_tool("fleet_cancel", {"id": queued}))
        assert (recalled["cancelled"], recalled["sent"][0]["state"]) == (True, "recalled")
        assert tool_error(await lead.call_tool("fleet_cancel", {"id": running}))["reason"] == "too-late"
        interrupt = {"id": running, "interrupt": True}
        assert tool_error(await other.call_tool("fleet_cancel", interrupt))

        result = tool_data(await lead.call_tool("fleet_cancel", interrupt))

        assert (result["cancelled"], result["interrupted"], result["sent"][0]["state"]) == (True, [builder], "ended")
        error = tool_error(await lead.call_tool("fleet_cancel", interrupt))
        assert (error["reason"], "fleettrio " in error.get("hint", "")) == ("turn-over", False)


@pytest.mark.parametrize("how", ["send", "poll-for-reply", "poll"])
async def test_an_agent_learns_that_its_task_was_interrupted(host, builder, how):
    def interrupt():
        wait_stuck(host, builder)
        host.ok("interrupt", builder)

    async with sdk_client(host, attach(host, how)) as lead, trio.open_nursery() as nursery:
        nursery.start_soon(trio.to_thread.run_sync, interrupt)
        arguments = {"to": builder, "text": STUCK, "wait": "answer" if how == "send" else "no"}
        result = await lead.call_tool("fleet_send", arguments)
        short = result.structured_content["sent"][0]["id"]
        if how != "send":
            result = await lead.call_tool("fleet_poll", {} if how == "poll" else {"re": [short]})
    if how == "poll":
        assert [short in message["text"] for message in tool_data(result)["messages"]] == [True]
    else:
        assert (result.is_error, result.structured_content["sent"][0]["state"]) == (True, "ended")


def test_an_idle_sender_is_woken_when_its_task_is_interrupted(host, builder, tmp_path):
    script = f"cat > {tmp_path}/seen; {' '.join(COMMAND)} send listener --no-reply --file {tmp_path}/seen"
    listener = attach(host, "listener")
    sleeper = host.ok("attach", "--name", "sleeper", "--command", f"/bin/sh -c '{script}'", "--json").json()["token"]
    task = send(host, builder, STUCK, token=sleeper)
    wait_stuck(host, builder)
    host.ok("interrupt", builder)
    assert task.short in take(host, listener)[0].body.decode()
