"""Waiting commands and tool calls continue across a daemon restart, and send nothing twice."""

import contextlib
import json

import psutil
import pytest

from fleettrio.schema import Inbox
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import end_process
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach
from tests.support.e2e.mcp_clients import raw_mcp_client


@pytest.fixture
def host():
    with Fleet(None, "solo") as fleet:
        yield fleet["solo"]


def received(host, token):
    with host.client(token) as client:
        return client.call("inbox", Inbox(False, True, 50)).total


def begin_send(client, text, wait, **more):
    arguments = {"to": "worker", "text": text, "wait": wait, **more}
    return client.begin("tools/call", name="fleet_send", arguments=arguments)


@pytest.mark.parametrize("how", ["stop", "kill"])
def test_waits_continue_after_a_restart(host, how):
    lead, worker, reader = (attach(host, name) for name in ("lead", "worker", "reader"))
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(raw_mcp_client(host, lead))
        inbox = stack.enter_context(host.popen("inbox", "--take", "--wait", "60", token=reader))
        command = stack.enter_context(host.popen("send", "worker", "command", "--wait"))
        stack.callback(end_process, inbox)
        stack.callback(end_process, command)
        client.initialize()
        cancelled = client.begin("tools/call", name="fleet_poll", arguments={})
        answer = begin_send(client, "tool", "answer")
        wait_until("both are queued", lambda: received(host, worker) == 2)
        wait_until("the reader has connected", lambda: psutil.Process(inbox.pid).net_connections("unix"))
        short = command.stderr.readline().split()[0]
        assert command.stderr.readline().startswith(short + b":"), "the reason for queueing"
        cancel = {"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": cancelled}}
        client.send(json.dumps(cancel).encode() + b"\n")
        client.call("fleet_list")
        getattr(host, how)()
        host.up()
        host.ok("send", "lead", "reader", "news")
        ids = {m["text"]: m["short"] for m in host.ok("inbox", "--take", "--json", token=worker).json()["messages"]}
        for_receipt = {"arguments": {"re": [ids["tool"]]}, "_meta": {"fleettrio/until": "delivered"}}
        request, response = client.begin("tools/call", name="fleet_poll", **for_receipt), client.read()
        assert (response["id"], response["result"]["structuredContent"]["sent"][0]["state"]) == (request, "drained")
        for name in ("tool", "command"):
            host.ok("reply", ids[name], f"for the {name}", token=worker)
        response = client.read()
        assert response["id"] == answer
        assert "for the tool" in response["result"]["content"][0]["text"]
        assert (command.stdout.read(), command.wait(30)) == (b"for the command", 0)
        assert (b"news" in inbox.stdout.read(), inbox.wait(30)) == (True, 0)
    assert received(host, worker) == 2


def test_a_wait_that_outlasts_the_daemon_names_the_sent_message(host):
    lead, worker = attach(host, "lead"), attach(host, "worker")
    with raw_mcp_client(host, lead) as client:
        client.initialize()
        begin_send(client, "task", "answer", wait_s=15)
        (task,) = host.ok("inbox", "--take", "--wait", "30", "--json", token=worker).json()["messages"]
        host.kill()
        result = client.read()["result"]
    assert result["isError"]
    assert task["short"] in result["content"][0]["text"]
