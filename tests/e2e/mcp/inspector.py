"""`make inspector`: call the tools through the MCP Inspector's CLI, with valid and invalid arguments, on two hosts.

Each call starts a new client, and its effect is checked with the fleettrio CLI on the other host. This needs npm and
its registry, so it is not part of `make test`.
"""

import functools
import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, Host
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import unframe
from tests.support.e2e.workers import coder_config

INSPECTOR = "@modelcontextprotocol/inspector@2.19.0"


class Inspector:
    """Calls tools as one agent."""

    def __init__(self, program: Path, host: Host, token: str) -> None:
        self._program = program
        self.host, self.token = host, token
        self._env = {**host.env, "FLEETTRIO_TOKEN": token, "MCP_INSPECTOR_SECRET_STORE": "memory"}

    def begin(self, method: str, *more: str, compat: bool = False) -> subprocess.Popen[bytes]:
        options = ["--names=seed4"] if compat else []
        server = {"command": COMMAND[0], "args": [*COMMAND[1:], "mcp", *options], "env": self._env}
        with tempfile.NamedTemporaryFile("w", suffix=".json", dir=self._program.parent, delete=False) as config:
            json.dump({"mcpServers": {"fleettrio": server}}, config)
        command = [self._program, "--cli", "--config", config.name, "--server", "fleettrio", "--method", method, *more]
        return subprocess.Popen(command, env=self._env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)

    def tools(self) -> set[str]:
        """Return the tools that the agent is offered. The Inspector calls no others."""
        return {tool["name"] for tool in _result(self.begin("tools/list"))["tools"]}

    def start(self, tool: str, **arguments: object) -> subprocess.Popen[bytes]:
        options = [
            part for name, value in arguments.items() for part in ("--tool-arg", f"{name}={_format_argument(value)}")
        ]
        compat = tool in ("msg_send", "inbox_read", "inbox_ack", "session_wake")
        return self.begin("tools/call", "--tool-name", tool, *options, compat=compat)

    def call(self, tool: str, **arguments: object) -> dict[str, Any]:
        return tool_data(self.start(tool, **arguments), tool)

    def expect_error(self, tool: str, expected: str, **arguments: object) -> None:
        """Assert that a call fails, and that `expected` occurs in its result: in the text or as a reason code."""
        result = _result(self.start(tool, **arguments))
        assert result["isError"], (tool, result)
        assert expected in json.dumps(result), (tool, result)
        print(f"  {tool}: refused, {result['content'][0]['text'].splitlines()[0]}")


def tool_data(running: subprocess.Popen[bytes], tool: str) -> dict[str, Any]:
    """Wait for a tool call, assert that it succeeded and return its structured content."""
    result = _result(running)
    assert not result.get("isError"), (tool, result)
    print(f"  {tool}: done")
    found = result["structuredContent"]
    assert isinstance(found, dict)
    return found


def _result(running: subprocess.Popen[bytes]) -> dict[str, Any]:
    out, _ = running.communicate(timeout=120)
    result = json.loads(out)
    assert isinstance(result, dict)
    return result


def _format_argument(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value)


def check_messages(lead: Inspector, worker: Inspector, beta: Host, token: str) -> None:
    sent = lead.call("fleet_send", to=["worker@beta"], text="see issue 7")["sent"][0]
    taken = beta.ok("inbox", "--take", "--wait", "50", "--json", token=token).json()["messages"]
    assert [(m["short"], m["text"]) for m in taken] == [(sent["id"], "see issue 7")]
    lead.expect_error("fleet_send", "no-such-recipient", to="wroker@beta", text="hello")
    worker.call("fleet_reply", id=sent["id"], text="seen it")
    answer = lead.call("fleet_poll", wait_s=50)["messages"][0]
    assert "seen it" in answer["text"]
    lead.expect_error("fleet_poll", "wait_s", wait_s=-1)
    worker.expect_error("fleet_reply", "no-such-message", id="ffffffff", text="what?")
    assert lead.call("fleet_trace", id=sent["id"])["messages"]
    lead.expect_error("fleet_cancel", "too-late", id=sent["id"])
    lead.expect_error("fleet_trace", "ffffffff", id="ffffffff")
    assert "fleet_broadcast" in lead.tools() - worker.tools()
    lead.call("fleet_broadcast", text="main is frozen", group="crew")
    taken = beta.ok("inbox", "--take", "--wait", "50", "--json", token=token).json()["messages"]
    assert [m["text"] for m in taken] == ["main is frozen"]


def check_questions(lead: Inspector, beta: Host, token: str) -> None:
    lead.expect_error("fleet_ask", "", to="worker@beta", text="is anybody there?")
    listening = beta.popen("inbox", "--take", "--wait", "40", "--json", token=token)
    asking = lead.start("fleet_ask", to="worker@beta", text="main or next?", wait_s=40)
    out, _ = listening.communicate(timeout=60)
    (question,) = json.loads(out)["messages"]
    beta.cli("answer", question["short"], "next", token=token)  # exits with 5: the Inspector never acknowledges
    assert "next" in tool_data(asking, "fleet_ask")["messages"][0]["text"]
    lead.host.ok("inbox", "--take", token=lead.token)  # clear the messages that earlier clients did not acknowledge
    listening = lead.start("fleet_poll", wait_s=40)
    asking = wait_until("the lead listens", functools.partial(_start_ask, beta, token))
    question = tool_data(listening, "fleet_poll")["messages"][0]
    lead.call("fleet_answer", id=question["id"], text="yes")
    assert unframe(asking.communicate(timeout=60)[0].decode()) == "yes"
    lead.expect_error("fleet_answer", "ffffffff", id="ffffffff", text="yes")


def _start_ask(beta: Host, token: str) -> subprocess.Popen[bytes] | None:
    """Ask the lead a question and return the waiting process, or None if the lead was not listening."""
    running: subprocess.Popen[bytes] = beta.popen("ask", "lead@alpha", "may I?", token=token)
    try:
        running.communicate(timeout=10)
    except subprocess.TimeoutExpired:
        return running
    return None


def check_claims_and_spawn(lead: Inspector, worker: Inspector, beta: Host) -> None:
    lead.call("claim", key="beta:issue-149")
    worker.expect_error("claim", "lead@alpha", key="issue-149")
    assert "lead@alpha" in beta.ok("claim", "--list").text
    lead.call("claim", key="beta:issue-149", release=True)
    lead.expect_error("claim", "gamma", key="gamma:a")
    started = lead.call("fleet_spawn", profile="coder", host="alpha", name="c1", brief="count to three")
    assert started["sent"][0]["state"] == "ready"
    wait_until("beta sees the agent", lambda: beta.agent("c1@alpha"))
    lead.expect_error("fleet_spawn", "codr", profile="codr", host="alpha")
    lead.expect_error("fleet_stop", "nobody", target="nobody@alpha")
    assert lead.call("fleet_stop", target="c1@alpha")["sent"][0]["state"] == "done"


def check_compat_tools(lead: Inspector, worker: Inspector) -> None:
    lead.call("msg_send", to="worker@beta", body="mind the gap", kind="warning")
    assert "mind the gap" in worker.call("inbox_read", wait_s=50)["messages"][0]["text"]
    assert worker.call("session_wake")["unread"] == 1
    worker.call("inbox_ack")
    lead.expect_error("msg_send", "inbox_ack", to="worker@beta", body="thanks", kind="ack")
    worker.expect_error("inbox_read", "limit", limit=0)


def main() -> int:
    with tempfile.TemporaryDirectory(prefix="ft-") as name:
        folder = Path(name)
        subprocess.run(["npm", "install", "--no-audit", "--no-fund", "--prefix", folder, INSPECTOR], check=True)
        program = folder / "node_modules" / ".bin" / "mcp-inspector"
        more = coder_config(folder)
        with BrokerNode(folder / "broker") as broker, Fleet(broker, "alpha", "beta", more=more) as fleet:
            run(program, fleet)
    return 0


def run(program: Path, fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    lead_token = alpha.ok("attach", "--name", "lead", "--role", "lead", "--json").json()["token"]
    options = ("--name", "worker", "--role", "worker", "--group", "crew")
    worker_token = beta.ok("attach", *options, "--json").json()["token"]
    wait_until("alpha sees the worker", lambda: alpha.agent("worker@beta"))
    wait_until("beta sees the lead", lambda: beta.agent("lead@alpha"))
    lead, worker = Inspector(program, alpha, lead_token), Inspector(program, beta, worker_token)
    assert lead.call("fleet_list")["you"] == "lead@alpha"
    check_messages(lead, worker, beta, worker_token)
    check_questions(lead, beta, worker_token)
    check_claims_and_spawn(lead, worker, beta)
    check_compat_tools(lead, worker)


if __name__ == "__main__":
    sys.exit(main())
