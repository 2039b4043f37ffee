"""Workarounds for known ACP programs. An unknown program works too, but its answers are marked."""

import dataclasses
import json
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from fleettrio._util.answers import OUTPUT_LIMIT
from fleettrio._util.versions import predates
from fleettrio.core.model.outage import Outage
from fleettrio.integrations.acp.errors import outage_in_opencodes_retry, outage_in_retry
from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.opencode.launch import with_config
from fleettrio.integrations.harnesses.outages import classify
from fleettrio.integrations.harnesses.programs import MCP_NAME
from fleettrio.integrations.harnesses.requirements import Requirements
from fleettrio.integrations.harnesses.stream_work import SUBTYPES

_COPILOT_EVENTS = ["assistant.message_delta", "assistant.usage", "session.error", "session.info", "session.warning"]
EXTENSIONS = {"github.com/copilot": {"events": _COPILOT_EVENTS}}
"""The `_meta` of the client's capabilities, which subscribes to what `SideChannel` reads."""
_CLAUDE_RECORDS = [
    *({"type": "system", "subtype": subtype} for subtype in SUBTYPES),
    *({"type": kind} for kind in ("user", "assistant", "result")),
]
SESSION_EXTENSIONS = {"claudeCode": {"emitRawSDKMessages": _CLAUDE_RECORDS}, "mcpStartupAwaitTimeoutMs": 60_000}
"""The `_meta` of a session. It subscribes to the records of background work, and makes `codex-acp` load its tools."""
_HARNESSES = {"Copilot": "copilot", "OpenCode": "opencode", "qwen-code": "qwen"}
"""The harnesses that speak ACP, by the name that they report."""
_CLAUDE_ADAPTER = "@agentclientprotocol/claude-agent-acp"
_CODEX_ADAPTER = "@agentclientprotocol/codex-acp"
_OTHER_PROGRAMS = {
    _CLAUDE_ADAPTER: Requirements(package=_CLAUDE_ADAPTER, version="0.0.0"),
    _CODEX_ADAPTER: Requirements(package=_CODEX_ADAPTER, version="2.0.0"),
    "gemini-cli": Requirements(package="@google/gemini-cli", version="0.0.0"),
}
"""The tested major version of the other programs that have workarounds here."""
_ORDERED_SINCE = {
    _CODEX_ADAPTER: "2.13.0",  # drains its queue of notifications
    "Copilot": "1.0.102",  # responds after its `session.idle` event
    "OpenCode": "2.2.5",  # takes the text and the end of a turn from one stream of events
    "gemini-cli": "0.72.0",  # awaits each chunk
    "qwen-code": "0.24.4",  # queues each chunk for output as it arrives
    "fleettrio": "0",  # the scripted programs of the demo and the tests
}
"""The oldest tested version of each program. `claude-agent-acp` needs no entry, since a record ends each text."""
REFUSAL_NOTICE = "Info: Operation cancelled by user"
"""The text that Copilot sends in place of an answer when a refused permission ends its turn."""
_MAX_PROBLEM = 10_000
_FAILED = "the program failed: "
_QUALIFIED = re.compile(rf"mcp__{MCP_NAME}__(?:fleet_[a-z]+|claim)")
_COPILOT = re.compile(r"copilot(?:@[^/]+)?")
"""The program, or the last part of its npm package, which `npx` takes with a version."""
_OPENCODE = re.compile(r"(?:.*/)?opencode|@opencode/cli(?:@[^/]+)?")
_OPENCODE_PLUGIN = Path(__file__).with_name("opencode_plugin")


@dataclasses.dataclass
class SideChannel:
    """Tells a program's own errors and notices from the model's text, within one turn.

    Copilot and `codex-acp` send them as message chunks and then end the turn normally. Each says so beforehand, in an
    extension of its own. Copilot sends a subagent's text in the same way.
    """

    problem: str = ""
    """Why the turn has failed, whatever its stop reason."""
    outage: Outage | None = None
    retrying: Outage | None = None
    """The error after which the program is trying its model again, until that responds."""
    _is_reporting: bool = False
    _echo: str = ""
    """The text that the program is about to repeat as a chunk."""

    def cause_or(self, error: str) -> str:
        """Prefer the message that `codex-acp` has sent, because its `error` may only say that the turn failed."""
        return self.problem if self._is_reporting and self.problem != _FAILED else error

    def observe(self, method: str, params: Mapping[str, Any]) -> None:
        """Apply a notification about the agent's own session."""
        match method, params:
            case "session/update", {"update": {"_meta": {"codex": {"threadStatus": {"type": status}}}}}:
                if status in ("systemError", "active"):
                    self._is_reporting = status == "systemError"
                    self.problem, self.outage = _FAILED if self._is_reporting else "", None
            case ("_session/retrying", error) | ("session/update", {"update": {"_meta": {"codex": {"error": error}}}}):
                self.retrying = outage_in_retry(error)
            case "session/update", {"update": {"_meta": {"opencode/retry": dict(retry)}}}:
                self.retrying = outage_in_opencodes_retry(retry)
            case "github.com/copilot/sessionEvent", {"type": str(kind), "data": dict(data)}:
                self._on_copilot_event(kind, data, is_own=not params.get("agentId"))

    def _on_copilot_event(self, kind: str, data: Mapping[str, Any], *, is_own: bool) -> None:
        match kind:
            case "assistant.usage" if is_own and data.get("interactionType") == "conversation-agent":
                self.problem = OUTPUT_LIMIT if data.get("finishReason") == "length" else ""
                self.outage = None
            case "assistant.message_delta":
                self._echo = "" if is_own else str(data.get("deltaContent"))
            case "session.error" | "session.info" | "session.warning":
                self._echo = f"{kind.removeprefix('session.').capitalize()}: {data.get('message')}"
                if is_own and kind == "session.error":
                    self.problem = self._echo
                    status = found if isinstance(found := data.get("statusCode"), int) else 0
                    self.outage = classify(str(data.get("message")), code=str(data.get("errorType")), status=status)

    def takes(self, text: str) -> bool:
        """Return whether this chunk of a message is not the agent's own text."""
        if self._is_reporting:
            self.problem = (self.problem + text)[:_MAX_PROBLEM]
            self.outage = classify(self.problem.removeprefix(_FAILED).strip())
        elif text and text == self._echo:
            self._echo = ""
            return True
        return self._is_reporting


def check_version(name: str, version: str) -> list[str]:
    """Return warnings for a known program, or raise `ConfigError` if its version is not supported."""
    if harness := _HARNESSES.get(name):
        return integration_of(harness).requirements.check_version(harness, version)
    if requirements := _OTHER_PROGRAMS.get(name):
        return requirements.check_version(name, version)
    return []


def is_ordered(name: str, version: str) -> bool:
    """Return whether a program is known to send all of a turn's text before the response to its prompt."""
    return name in _ORDERED_SINCE and version[:1].isdigit() and not predates(version, _ORDERED_SINCE[name])


def is_subagent(update: Mapping[str, Any]) -> bool:
    """Return whether an update comes from a subagent that shares the agent's session."""
    match update.get("_meta"):
        case (
            {"claudeCode": {"parentToolUseId": str()}}
            | {"parentToolCallId": str()}  # Qwen
            | {"github.com/copilot": {"agentId": str()}}
            | {"opencode/child-session": dict()}
        ):
            return True
    return False


def extra_arguments(argv: Sequence[str], server: Sequence[str]) -> list[str]:
    """Return the arguments that give the program the MCP server `server`, if it ignores `mcpServers`."""
    if "--acp" not in argv or not any(_COPILOT.fullmatch(os.path.basename(word)) for word in argv):
        return []
    entry = {"type": "local", "command": server[0], "args": server[1:], "tools": ["*"]}
    return ["--additional-mcp-config", json.dumps({"mcpServers": {MCP_NAME: entry}}), f"--allow-tool={MCP_NAME}"]


def extra_variables(argv: Sequence[str], env: Mapping[str, str]) -> dict[str, str]:
    """Return the variables with which the program's model can call the fleet's tools. Raises `ConfigError`."""
    if "acp" not in argv or not any(map(_OPENCODE.fullmatch, argv)):
        return {}
    return with_config(env, {"plugins": [{"package": _OPENCODE_PLUGIN.as_uri(), "options": {"server": MCP_NAME}}]})


def is_fleet_tool(call: Mapping[str, Any]) -> bool:
    """Return whether a tool call is for fleettrio's MCP server, judging only by fields that the model cannot set."""
    match call:
        case {"name": str(name)} | {"_meta": {"toolName": str(name)}} if _QUALIFIED.fullmatch(name):  # Claude, Qwen
            return True
        case {"_meta": {"gemini-cli": {"mcp": {"server_name": server}}}}:
            return bool(server == MCP_NAME)
        case {"_meta": {"is_mcp_tool_call": True}, "rawInput": {"server": server}}:  # Codex
            return bool(server == MCP_NAME)
    return False
