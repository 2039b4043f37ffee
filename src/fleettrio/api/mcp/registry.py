"""The table of tools: name, words, arguments, what runs. A test holds the words to their budget and to the docs."""

from __future__ import annotations

import dataclasses
import difflib
import functools
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import msgspec

from fleettrio.api.mcp import agent_tools, compat_tools, message_tools
from fleettrio.api.mcp import arguments as args
from fleettrio.api.mcp.context import Call, Refusal, ToolResult
from fleettrio.config.decoding import complaint
from fleettrio.core.agents.spawn_client import WORKER
from fleettrio.transports.text.sanitise import one_line

__all__ = ("TOOLS", "Tool", "find_tool", "tools_for")


@dataclasses.dataclass(frozen=True)
class Tool:
    name: str
    description: str
    takes: type[msgspec.Struct]
    run: Callable[[Call, Any], Awaitable[ToolResult]]
    reads_only: bool = False
    for_leads: bool = False
    """Listed for agents with a role that may use it; whoever else calls it is told by the core whether it may."""
    names: str = ""
    """The set that it belongs to; empty: everybody's."""
    keeps: bool = False
    """It confirms nothing that was given before: the client does that itself."""

    @functools.cached_property
    def schema(self) -> dict[str, Any]:
        """The JSON Schema of its arguments."""
        _, parts = msgspec.json.schema_components([self.takes])
        whole: dict[str, Any] = parts[self.takes.__name__]
        properties = {name: _plain(part) for name, part in whole["properties"].items()}
        required = {"required": whole["required"]} if whole.get("required") else {}
        return {"type": "object", "properties": properties, **required, "additionalProperties": False}

    def read(self, arguments: Mapping[str, Any]) -> Any:
        """The arguments as its type; raises `Refusal`, which says which one is wrong and what is taken."""
        if bad := _unspeakable(arguments):
            text = f"{self.name}: {bad} contains an unpaired surrogate"
            raise Refusal("usage", text, "remove it, then call again")
        try:
            parsed = msgspec.convert(arguments, self.takes, strict=False)
        except msgspec.ValidationError as problem:
            said = complaint(problem)
            raise Refusal("usage", f"{self.name}: {said}", self._takes(said.partition(":")[0])) from None
        clamped = {name: most for name, most in args.MAXIMA.items() if getattr(parsed, name, 0) > most}
        return msgspec.structs.replace(parsed, **clamped)

    def _takes(self, name: str) -> str:
        """What is taken: of words and of seconds which, with an example; else which arguments there are."""
        part = self.schema["properties"].get(name, {})
        if words := part.get("enum"):
            return f"{name} is one of {', '.join(words)}"
        if name.endswith("_s") and part:
            least = f"from {part['minimum']:g}" if "minimum" in part else f"above {part['exclusiveMinimum']:g}"
            most = f" to {args.MAXIMA[name]:g}" if name in args.MAXIMA else ""
            return f"{name} is a number of seconds {least}{most}, for example 30"
        return f"it takes: {', '.join(self.schema['properties']) or 'nothing'}"

    def confirms(self, arguments: Any) -> int | None:
        """The cursor up to which its call confirms what was given before; None: all of it."""
        return getattr(arguments, "cursor", 0) or (0 if self.keeps else None)


def _plain(part: dict[str, Any]) -> dict[str, Any]:
    """Without defaults that say nothing."""
    return {key: value for key, value in part.items() if key != "default" or value not in ("", 0, False, [])}


def _unspeakable(value: Any, name: str = "") -> str:
    """Where something is that UTF-8 cannot say; empty when nothing is."""
    match value:
        case str():
            try:
                value.encode()
            except UnicodeEncodeError:
                return one_line(name, 40) or "a text"
        case dict():
            for key, inside in value.items():
                if bad := _unspeakable(key, "a name") or _unspeakable(inside, name or key):
                    return bad
        case list():
            return next((bad for inside in value if (bad := _unspeakable(inside, name))), "")
    return ""


TOOLS = (
    Tool(
        "fleet_send",
        "Send a task, question or message to other agents. Use wait=answer to get the reply as the result.",
        args.SendArgs,
        message_tools.send,
    ),
    Tool(
        "fleet_poll",
        "Fetch new messages, waiting up to wait_s. Call it again only if the result says so.",
        args.PollArgs,
        message_tools.poll,
    ),
    Tool(
        "fleet_reply",
        "Reply to a message you received: once, with your result.",
        args.ReplyArgs,
        message_tools.reply,
    ),
    Tool(
        "fleet_read",
        "Read a message that was cut or only announced, page by page.",
        args.ReadArgs,
        message_tools.read,
        True,
    ),
    Tool(
        "fleet_ask",
        "Ask the agent or user who is waiting for your reply, and return the answer. Fails unless they are in a "
        "waiting call; otherwise use fleet_send with wait=answer.",
        args.AskArgs,
        message_tools.ask,
    ),
    Tool("fleet_answer", "Answer a question asked with fleet_ask.", args.AnswerArgs, message_tools.answer),
    Tool(
        "fleet_list", "List agents, hosts, spawn profiles and your name.", args.ListArgs, agent_tools.list_fleet, True
    ),
    Tool("fleet_trace", "Show the status of a message and its follow-ups.", args.TraceArgs, agent_tools.trace, True),
    Tool(
        "fleet_spawn",
        "Start an agent from a profile (see fleet_list) and wait until it is ready.",
        args.SpawnArgs,
        agent_tools.spawn,
    ),
    Tool(
        "claim", "Claim a work item so that no other agent takes it, or release it.", args.ClaimArgs, agent_tools.claim
    ),
    Tool(
        "fleet_broadcast",
        "Send a message to all agents or a group.",
        args.BroadcastArgs,
        message_tools.broadcast,
        for_leads=True,
    ),
    Tool("fleet_stop", "Stop an agent permanently.", args.StopArgs, agent_tools.stop, for_leads=True),
    Tool(
        "msg_send",
        "Send a message or reply.",
        compat_tools.MsgSendArgs,
        compat_tools.msg_send,
        names="seed4",
        keeps=True,
    ),
    Tool(
        "inbox_read",
        "Fetch your messages; then call inbox_ack.",
        compat_tools.InboxReadArgs,
        compat_tools.inbox_read,
        names="seed4",
        keeps=True,
    ),
    Tool(
        "inbox_ack",
        "Mark the fetched messages as read.",
        compat_tools.InboxAckArgs,
        compat_tools.inbox_ack,
        names="seed4",
    ),
    Tool(
        "session_wake",
        "Count unread messages and preview the first three.",
        compat_tools.SessionWakeArgs,
        compat_tools.session_wake,
        True,
        names="seed4",
        keeps=True,
    ),
)


def tools_for(role: str, names: str) -> list[Tool]:
    """What a client is shown: by the role of the agent it is (empty: none, or nobody), and the set it asked for."""
    leads = role not in ("", WORKER)
    return [tool for tool in TOOLS if tool.names in ("", names) and (leads or not tool.for_leads)]


def find_tool(name: str, names: str) -> Tool:
    """The tool of that name, listed or not. Raises `Refusal`, with the nearest one."""
    known = {tool.name: tool for tool in TOOLS if tool.names in ("", names)}
    if name in known:
        return known[name]
    near = difflib.get_close_matches(name[:80], known, n=1)
    hint = f"did you mean {near[0]}?" if near else f"available tools: {', '.join(known)}"
    raise Refusal("no-such-tool", f"there is no tool {one_line(name, 80)!r}", hint)
