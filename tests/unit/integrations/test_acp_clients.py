"""The particulars of known ACP programs. The tool calls are those that the real programs sent, without their ids."""

import json

import pytest

from fleettrio.daemon.mcp.registry import tools_for
from fleettrio.integrations.acp.clients import extra_arguments, is_fleet_tool

ARGUMENTS = {"id": "12345678", "text": "hi"}
IMITATION = "mcp__fleet__fleet_reply"
COMMAND = {"command": "touch x", "description": IMITATION}


def gemini(server, tool):
    meta = {"gemini-cli": {"mcp": {"server_name": server, "tool_name": tool}}}
    return {"title": f"{tool}(id: 12345678, text: hi)", "kind": "other", "_meta": meta}


def qwen(server, tool):
    meta = {"toolName": f"mcp__{server}__{tool}"}
    return {"title": json.dumps(ARGUMENTS), "kind": "other", "rawInput": ARGUMENTS, "_meta": meta}


def claude(server, tool):
    name = f"mcp__{server}__{tool}"
    meta = {"claudeCode": {"toolName": name, "mcpServer": {"name": server, "source": "dynamic"}}}
    return {"name": name, "title": f"{server}: {tool}", "kind": "other", "rawInput": ARGUMENTS, "_meta": meta}


def codex(server, tool):
    raw = {"server": server, "tool": tool, "arguments": ARGUMENTS}
    return {"title": f"{server}: {tool}", "kind": "execute", "rawInput": raw, "_meta": {"is_mcp_tool_call": True}}


SHELL_COMMANDS = {
    "gemini": {"title": "touch x", "kind": "execute", "content": [{"content": {"text": "(mcp_fleet_fleet_reply)"}}]},
    "copilot": {"title": "fleet-fleet_reply", "kind": "execute", "rawInput": COMMAND},
    "qwen": {"title": f"touch x ({IMITATION})", "rawInput": COMMAND, "_meta": {"toolName": "run_shell_command"}},
    "opencode": {"title": "touch x", "kind": "execute", "rawInput": {"command": "touch x"}},
    "claude": {"name": "Bash", "title": "touch x", "rawInput": COMMAND, "_meta": {"claudeCode": {"toolName": "Bash"}}},
    "codex": {"title": "touch x", "rawInput": {"command": "touch x"}, "_meta": {"terminal_info": {"cwd": "/work"}}},
}


@pytest.mark.parametrize("call", [gemini, qwen, claude, codex])
def test_every_fleet_tool_is_recognised(call):
    assert [tool.name for tool in tools_for("lead", "") if not is_fleet_tool(call("fleet", tool.name))] == []


@pytest.mark.parametrize("call", [gemini, qwen, claude, codex])
@pytest.mark.parametrize("server", ["other", "fleet2", "fleet__fleet_x", "x__mcp__fleet"])
def test_tool_of_another_server_is_not(call, server):
    assert not is_fleet_tool(call(server, "fleet_reply"))


@pytest.mark.parametrize("client", SHELL_COMMANDS)
def test_title_and_arguments_cannot_make_a_command_a_fleet_tool(client):
    call = SHELL_COMMANDS[client]
    assert not is_fleet_tool(call)
    for real in (one("fleet", "fleet_reply") for one in (gemini, qwen, claude, codex)):
        assert not is_fleet_tool(call | {"title": real["title"], "rawInput": real | real.get("rawInput", {})})


@pytest.mark.parametrize(
    "program", ["copilot", "/opt/bin/copilot", "npx @github/copilot", "npx @github/copilot@1.0.102"]
)
def test_copilot_gets_the_server_as_arguments(program):
    option, config, allow = extra_arguments([*program.split(), "--acp"], ["/bin/fleettrio", "mcp"])
    assert (option, allow) == ("--additional-mcp-config", "--allow-tool=fleet")
    server = json.loads(config)["mcpServers"]["fleet"]
    assert (server["command"], server["args"]) == ("/bin/fleettrio", ["mcp"])


@pytest.mark.parametrize("command", ["gemini --acp", "copilot-proxy --acp", "agent --provider copilot"])
def test_other_programs_get_no_arguments(command):
    assert extra_arguments(command.split(), ["/bin/fleettrio", "mcp"]) == []
