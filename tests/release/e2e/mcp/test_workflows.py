"""Complete workflows using only MCP tools, with four agents on two hosts and one `fleettrio mcp` process each.

beta has the lead and a scout. alpha has two workers, and the profile from which the lead spawns a third.
"""

import contextlib
import functools
import re
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from mcp.client.client import Client

from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.mcp_clients import sdk_client, tool_data, tool_error
from tests.support.e2e.workers import coder_config

GRANTS = "send,ask,reply,broadcast,spawn:coder"
HOSTS = {"lead": "beta", "scout": "beta", "worker": "alpha", "w2": "alpha"}


@pytest.fixture(scope="module")
def fleet(broker: BrokerNode) -> Iterator[Fleet]:
    work = Path(tempfile.mkdtemp(prefix="ft-")).resolve()
    with Fleet(broker, "alpha", "beta", more=coder_config(work)) as fleet:
        fleet.add(fleet["beta"], "--grants", GRANTS)
        yield fleet
    shutil.rmtree(work, ignore_errors=True)


@pytest.fixture(scope="module")
def tokens(fleet: Fleet) -> dict[str, str]:
    found = {}
    for name, host in HOSTS.items():
        options = ["--role", "lead"] if name == "lead" else ["--group", "crew"] if host == "alpha" else []
        found[name] = str(fleet[host].ok("attach", "--name", name, *options, "--json").json()["token"])
    for name, host in HOSTS.items():
        other = fleet["alpha" if host == "beta" else "beta"]
        wait_until(f"{other.name} sees {name}", functools.partial(other.agent, f"{name}@{host}"))
    return found


@contextlib.asynccontextmanager
async def _connect_all(fleet: Fleet, tokens: dict[str, str], **handshakes: str) -> AsyncIterator[dict[str, Client]]:
    async with contextlib.AsyncExitStack() as stack:
        clients = {}
        for name, host in HOSTS.items():
            connection = sdk_client(fleet[host], tokens[name], handshake=handshakes.get(name, "auto"))
            clients[name] = await stack.enter_async_context(connection)
        yield clients


async def _call(client: Client, tool: str, **arguments: Any) -> dict[str, Any]:
    return tool_data(await client.call_tool(tool, arguments))


def _body(message: dict[str, Any]) -> str:
    """Extract the body from a framed message."""
    return "\n".join(line.removeprefix("│ ") for line in message["text"].split("\n") if line.startswith("│ "))


async def _poll_until(client: Client, msg_id: str) -> dict[str, Any]:
    """Poll until the given message arrives, skipping redeliveries that an earlier client did not acknowledge."""
    while True:
        for message in (await _call(client, "fleet_poll", wait_s=50))["messages"]:
            if message["id"] == msg_id:
                return dict(message)


async def test_delegate_ask_mid_turn_and_broadcast(fleet: Fleet, tokens: dict[str, str]) -> None:
    async with _connect_all(fleet, tokens, worker="legacy", scout="legacy") as clients:
        lead, worker, w2 = clients["lead"], clients["worker"], clients["w2"]
        seen: dict[str, Any] = {}

        async def work() -> None:
            (task,) = (await _call(worker, "fleet_poll", wait_s=50))["messages"]
            assert task["from"] == "lead@beta"
            assert _body(task) == "which branch is it?"
            answered = await _call(worker, "fleet_ask", to="lead@beta", text="main or next?", wait_s=50)
            seen["answer"] = _body(answered["messages"][0])
            seen["reply"] = await _call(worker, "fleet_reply", id=task["id"], text="it is next")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(work)
            asked = await _call(lead, "fleet_send", to="worker@alpha", text="which branch is it?", wait="answer")
            question = asked["messages"][-1]
            assert (question["kind"], _body(question)) == ("ask", "main or next?")
            assert question["id"] in asked["next"]
            await _call(lead, "fleet_answer", id=question["id"], text="next")
            done = await _call(lead, "fleet_poll", re=[asked["sent"][0]["id"]])
        assert seen["answer"] == "next"
        assert [(m["kind"], m["from"], _body(m)) for m in done["messages"]] == [("reply", "worker@alpha", "it is next")]

        broadcast = await _call(lead, "fleet_broadcast", group="crew", text="main is frozen")
        assert broadcast["sent"]
        for client in (worker, w2):
            (received,) = (await _call(client, "fleet_poll", wait_s=50))["messages"]
            assert (received["kind"], _body(received)) == ("broadcast", "main is frozen")
        assert (await _call(clients["scout"], "fleet_poll", wait_s=0))["messages"] == []


async def test_reply_arrives_after_lead_disconnects_and_its_daemon_restarts(
    fleet: Fleet, tokens: dict[str, str]
) -> None:
    async with sdk_client(fleet["beta"], tokens["lead"]) as lead:
        (sent,) = (await _call(lead, "fleet_send", to="w2@alpha", text="take your time"))["sent"]
    async with sdk_client(fleet["alpha"], tokens["w2"]) as w2:
        await _poll_until(w2, sent["id"])
        fleet["beta"].stop()
        await _call(w2, "fleet_reply", id=sent["id"], text="here it is")
    fleet["beta"].up()
    async with sdk_client(fleet["beta"], tokens["lead"], handshake="legacy") as lead:
        (answer,) = (await _call(lead, "fleet_poll", wait_s=50))["messages"]
        assert (answer["re"], _body(answer)) == (sent["id"], "here it is")
        trace = await _call(lead, "fleet_trace", id=sent["id"])
    assert [(m["kind"], m["from"], m["to"]) for m in trace["messages"]][-2:] == [
        ("send", "lead@beta", "w2@alpha"),
        ("reply", "w2@alpha", "lead@beta"),
    ]


async def test_clients_keep_working_after_daemons_restart(fleet: Fleet, tokens: dict[str, str]) -> None:
    async with _connect_all(fleet, tokens, lead="legacy") as clients:
        for client in clients.values():
            await _call(client, "fleet_list")
        for host in fleet.hosts.values():
            host.kill()
        offline = await clients["lead"].call_tool("fleet_list", {})
        assert offline.is_error
        for host in fleet.hosts.values():
            host.up()
        fleet.wait_heard()
        (sent,) = (await _call(clients["lead"], "fleet_send", to="worker@alpha", text="still there?"))["sent"]
        await _poll_until(clients["worker"], sent["id"])
        await _call(clients["worker"], "fleet_reply", id=sent["id"], text="yes")
        await _call(clients["lead"], "fleet_poll", re=[sent["id"]])
        await _call(clients["lead"], "fleet_list")  # acknowledges the reply


async def test_spawn_prompt_and_stop_agent_on_another_host(fleet: Fleet, tokens: dict[str, str]) -> None:

    def profiles() -> list[str]:
        hosts = fleet["beta"].status().fleet.hosts
        return next(host.profiles for host in hosts if host.host == "alpha")

    wait_until("beta sees the profile", profiles)
    async with sdk_client(fleet["beta"], tokens["lead"]) as lead:
        hosts = (await _call(lead, "fleet_list"))["hosts"]
        assert {"host": "alpha", "status": "up", "profiles": ["coder"]} in hosts
        assert tool_error(await lead.call_tool("fleet_spawn", {"profile": "codr", "host": "alpha"}))
        started = await _call(lead, "fleet_spawn", profile="coder", host="alpha", name="c1", brief="count to three")
        assert started["sent"][0]["state"] == "ready"
        assert started["sent"][0]["to"] == "c1@alpha"
        answer = (await _call(lead, "fleet_poll", **{"from": "c1@alpha", "wait_s": 50}))["messages"][0]
        assert answer["re"] == started["brief"]
        assert re.search(r"\d", _body(answer))
        assert "c1" in fleet["alpha"].ok("list").text
        (ended,) = (await _call(lead, "fleet_stop", target="c1@alpha"))["sent"]
        assert ended["state"] == "done"
