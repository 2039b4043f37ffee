"""The table of MCP tools. Tests check it against a token budget and against the documentation."""

import dataclasses
import difflib
import functools
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Literal, NamedTuple

import msgspec

from fleettrio.config.decoding import describe_error
from fleettrio.core.model.delegates import WORKER_ROLES
from fleettrio.daemon.mcp import agent_tools, compat_tools, file_tools, message_tools, team_tools
from fleettrio.daemon.mcp import arguments as args
from fleettrio.daemon.mcp.context import Call, Refusal, ToolResult
from fleettrio.integrations.harnesses.programs import RUN_TOOLS
from fleettrio.transports.text.sanitise import one_line


class _Unused(NamedTuple):
    """The arguments in `names`, separated by spaces, have no effect if `applies` is true for the call's arguments."""

    names: str
    condition: str
    applies: Callable[[Any], object]

    def given_in(self, arguments: Any) -> str:
        """List those that a call gives in vain. Defaults do not count: models often repeat them."""
        if not self.applies(arguments):
            return ""
        changed = [
            field.encode_name
            for field in msgspec.structs.fields(arguments)
            if getattr(arguments, field.name) not in (field.default, [])
        ]
        return ", ".join(name for name in self.names.split() if name in changed)


@dataclasses.dataclass(frozen=True)
class Tool:
    """A tool's name, description, argument type and handler."""

    name: str
    description: str
    args_type: type[msgspec.Struct]
    run: Callable[[Call, Any], Awaitable[ToolResult]]
    reads_only: bool = False
    listed_for: Literal["all", "non-workers", "leads"] = "all"
    """A lead has a role other than worker. Any agent can call an unlisted tool, subject to the core's checks."""
    names: str = ""
    """The optional tool set that this tool belongs to; empty for a standard tool."""
    manual_ack: bool = False
    """Calling the tool does not acknowledge earlier results, because the client does that explicitly."""
    refuses: tuple[_Unused, ...] = ()
    """Unused arguments that select a recipient or narrow a target. Ignoring one could send the text elsewhere."""
    ignores: tuple[_Unused, ...] = ()
    """The other unused arguments, which only cause a warning."""

    @functools.cached_property
    def schema(self) -> dict[str, Any]:
        """The JSON Schema of its arguments."""
        _, parts = msgspec.json.schema_components([self.args_type])
        whole: dict[str, Any] = parts[self.args_type.__name__]
        properties = {name: _shortened(part) for name, part in whole["properties"].items()}
        required = {"required": whole["required"]} if whole.get("required") else {}
        return {"type": "object", "properties": properties, **required, "additionalProperties": False}

    def read(self, arguments: Mapping[str, Any]) -> Any:
        """Validate and convert arguments. Raises `Refusal`, naming the invalid argument and the accepted values."""
        if bad := _find_surrogate(arguments):
            text = f"{self.name}: {bad} contains an unpaired surrogate"
            raise Refusal("usage", text, "remove it, then call again")
        try:
            parsed = msgspec.convert(arguments, self.args_type, strict=False)
        except msgspec.ValidationError as problem:
            message = describe_error(problem)
            raise Refusal("usage", f"{self.name}: {message}", self._usage_hint(message.partition(":")[0])) from None
        for rule in self.refuses:
            if names := rule.given_in(parsed):
                text = f"{self.name}: {names} cannot be used {rule.condition}; nothing was done"
                raise Refusal("usage", text, "omit what you did not mean, then call again")
        clamped = {name: maximum for name, maximum in args.MAXIMA.items() if getattr(parsed, name, 0) > maximum}
        return msgspec.structs.replace(parsed, **clamped)

    def _usage_hint(self, name: str) -> str:
        """Describe the valid values of an enum or duration argument. For any other name, list the arguments."""
        part = self.schema["properties"].get(name, {})
        if choices := part.get("enum"):
            return f"{name} is one of {', '.join(choices)}"
        if name.endswith("_s") and part:
            minimum = f"above {part['exclusiveMinimum']:g}" if "exclusiveMinimum" in part else "from 0"
            maximum = f" to {args.MAXIMA[name]:g}" if name in args.MAXIMA else ""
            return f"{name} is a number of seconds {minimum}{maximum}, for example 30"
        return f"arguments: {', '.join(self.schema['properties']) or 'none'}"

    def warning(self, arguments: Any) -> str:
        """Name the arguments that have no effect in this call."""
        return "; ".join(
            f"ignored {names} {rule.condition}" for rule in self.ignores if (names := rule.given_in(arguments))
        )

    def confirms(self, arguments: Any) -> int | None:
        """Return the cursor up to which this call acknowledges earlier results, or None for all of them."""
        return getattr(arguments, "cursor", 0) or (0 if self.manual_ack else None)


def _shortened(part: dict[str, Any]) -> dict[str, Any]:
    """Remove what only costs tokens from a property's schema.

    The description has the default, a minimum of zero is obvious, and no sensible text reaches the longest length.
    """
    kept = {key: value for key, value in part.items() if key not in ("default", "maxLength")}
    if kept.get("minimum") == 0:
        del kept["minimum"]
    if "items" in kept:
        kept["items"] = _shortened(kept["items"])
    if "anyOf" in kept:
        kept["anyOf"] = [*map(_shortened, kept["anyOf"])]
    return kept


def _find_surrogate(value: Any, name: str = "") -> str:
    """Return the name of an argument that cannot be encoded as UTF-8, or an empty string."""
    match value:
        case str():
            try:
                value.encode()
            except UnicodeEncodeError:
                return one_line(name, 40) or "a string"
        case dict():
            for key, item in value.items():
                if bad := _find_surrogate(key, "a name") or _find_surrogate(item, name or key):
                    return bad
        case list():
            return next((bad for item in value if (bad := _find_surrogate(item, name))), "")
    return ""


_UNUSED_BASE = _Unused("base", "without attach_git", lambda given: not given.attach_git)

TOOLS = (
    Tool(
        "fleet_send",
        "Send a task, question or message to other agents. Use wait=answer to get the reply as the result.",
        args.SendArgs,
        message_tools.send,
        refuses=(_Unused("to any claim supersedes", "with coord", lambda given: given.coord),),
        ignores=(
            _Unused(
                "attempts fresh when wants_reply paths remind_s queue rerun_failed",
                "with coord",
                lambda given: given.coord,
            ),
            _Unused("wait_s", "without wait", lambda given: given.wait == "no" and given.wait_s),
            _UNUSED_BASE,
        ),
    ),
    Tool(
        "fleet_poll",
        "Fetch new messages, waiting up to wait_s. Call it again only if the result says so.",
        args.PollArgs,
        message_tools.poll,
        refuses=(_Unused("from", "with re", lambda given: given.re),),
        ignores=(
            _Unused("limit", "with re", lambda given: given.re),
            _Unused("all", "without re", lambda given: not given.re),
        ),
    ),
    Tool(
        "fleet_reply",
        "Reply to a message you received: once, with your result. For a follow-up, use fleet_send.",
        args.ReplyArgs,
        message_tools.reply,
        ignores=(_UNUSED_BASE,),
    ),
    Tool("fleet_cancel", "Cancel a message or task that you sent.", args.CancelArgs, message_tools.cancel),
    Tool(
        "fleet_files", "Save the files attached to a message, and return their paths.", args.FilesArgs, file_tools.save
    ),
    Tool(
        "fleet_read",
        "Read a message that was cut or only announced, page by page. Without id, list or search your history.",
        args.ReadArgs,
        message_tools.read,
        True,
        refuses=(_Unused("search agent trace", "with id", lambda given: given.id),),
        ignores=(
            _Unused("before", "with id", lambda given: given.id),
            _Unused("offset escaped", "without id", lambda given: not given.id),
        ),
    ),
    Tool(
        "fleet_ask",
        "Ask the sender of your task, or an agent in a waiting call, and return the answer. For anyone else, "
        "or if it has stopped polling, use fleet_send with wait=answer.",
        args.AskArgs,
        message_tools.ask,
    ),
    Tool("fleet_answer", "Answer an agent's question.", args.AnswerArgs, message_tools.answer),
    Tool(
        "fleet_list", "List agents, hosts, spawn profiles and your name.", args.ListArgs, agent_tools.list_fleet, True
    ),
    Tool(
        "fleet_trace",
        "List your open and failed tasks. With id: the status of a message and its replies. "
        "Only the user can see an agent's output.",
        args.TraceArgs,
        agent_tools.trace,
        True,
    ),
    Tool(
        "fleet_spawn",
        "Start an agent from a profile (see fleet_list) and wait until it is ready.",
        args.SpawnArgs,
        team_tools.spawn,
        listed_for="non-workers",
    ),
    Tool(
        "claim", "Claim a work item so that no other agent takes it, or release it.", args.ClaimArgs, agent_tools.claim
    ),
    Tool(
        "fleet_broadcast",
        "Send a message to all agents or a group.",
        args.BroadcastArgs,
        message_tools.broadcast,
        listed_for="leads",
    ),
    Tool(
        "fleet_fetch",
        "Fetch the work of agents that you spawned, as local branches.",
        args.FetchArgs,
        team_tools.fetch,
        listed_for="non-workers",
    ),
    Tool("fleet_stop", "Stop an agent permanently.", args.StopArgs, team_tools.stop, listed_for="non-workers"),
    Tool(
        "msg_send",
        "Send a message or reply.",
        compat_tools.MsgSendArgs,
        compat_tools.msg_send,
        refuses=(
            _Unused("claim", "with kind=reply", lambda given: given.kind == "reply"),
            _Unused("reply_to", "without kind=reply", lambda given: given.kind != "reply"),
        ),
        ignores=(_Unused("when expires_s", "with kind=reply", lambda given: given.kind == "reply"),),
        names="seed4",
        manual_ack=True,
    ),
    Tool(
        "inbox_read",
        "Fetch your messages; then call inbox_ack.",
        compat_tools.InboxReadArgs,
        compat_tools.inbox_read,
        names="seed4",
        manual_ack=True,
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
        manual_ack=True,
    ),
)


def tools_for(role: str, names: str, *, in_run: bool = False) -> list[Tool]:
    """Return the tools to list for an agent's role (empty if it has none) and the requested tool set."""
    if in_run:
        return [tool for tool in TOOLS if tool.name in RUN_TOOLS]
    is_among = {"all": True, "non-workers": role not in WORKER_ROLES, "leads": role not in ("", *WORKER_ROLES)}
    return [tool for tool in TOOLS if tool.names in ("", names) and is_among[tool.listed_for]]


def find_tool(name: str, names: str) -> Tool:
    """Find a tool by name, whether or not it is listed. Raises `Refusal`, suggesting the closest match."""
    known = {tool.name: tool for tool in TOOLS if tool.names in ("", names)}
    if name in known:
        return known[name]
    near = difflib.get_close_matches(name[:80], known, n=1)
    hint = f"did you mean {near[0]}?" if near else f"available tools: {', '.join(known)}"
    raise Refusal("no-such-tool", f"there is no tool {one_line(name, 80)!r}", hint)
