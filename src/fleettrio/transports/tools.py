"""Track which agents have the MCP tools, and phrase instructions in terms of the tools or commands they can use."""

import contextlib
import dataclasses
import re
from collections.abc import Callable, Iterator

import msgspec

from fleettrio.integrations.acp.command import ACP
from fleettrio.integrations.harnesses import HARNESSES, find_integration

_TOOL_NAME = re.compile(
    r"\b(?:fleet_(?:send|poll|reply|cancel|read|files|ask|answer|list|trace|spawn|broadcast|stop|fetch)"
    r"|msg_send|inbox_(?:read|ack))\b(?!@)"
)


class Interface(msgspec.Struct, frozen=True, kw_only=True):
    """How an agent calls fleettrio. With both `tools` and `commands`, the command is given as a fallback."""

    tools: bool = True
    commands: bool = False
    harness: str = ""
    compat_names: bool = False

    def qualify(self, text: str) -> str:
        """Spell the tool names in `text` as the client shows them. Never pass a message body."""
        integration = find_integration(self.harness)
        prefix = integration.tool_prefix if integration else ""
        return _TOOL_NAME.sub(rf"{prefix}\g<0>", text) if prefix else text

    def phrase(self, call: str, command: str) -> str:
        """Return the tool `call`, the equivalent `fleettrio` subcommand, or both."""
        if not self.tools:
            return f"fleettrio {command}"
        return self.qualify(call) + (f" or, only if you lack that tool, fleettrio {command}" if self.commands else "")

    def reply(self, short_id: str) -> str:
        call = (
            'msg_send(kind="reply", reply_to="{}", body=...)' if self.compat_names else 'fleet_reply(id="{}", text=...)'
        )
        return self.phrase(call.format(short_id), f"reply {short_id} 'your answer' (or --file FILE)")

    def send(self) -> str:
        return self.phrase("msg_send" if self.compat_names else "fleet_send", "send NAME 'text'")

    def fetch(self) -> str:
        return self.phrase("inbox_read" if self.compat_names else "fleet_poll", "inbox --take")

    def save(self, short_id: str) -> str:
        return self.phrase(f'fleet_files(id="{short_id}")', f"files {short_id}")

    def read(self, short_id: str, offset: int = 0, *, escaped: bool = False) -> str:
        more = (f", offset={offset}" if offset else "") + (", escaped=true" if escaped else "")
        return self.phrase(f'fleet_read(id="{short_id}"{more})', f"show {short_id} --framed")


SHELL = Interface(tools=False, commands=True)


@dataclasses.dataclass(eq=False, slots=True)
class ToolClient:
    """One open MCP connection."""

    interface: Interface
    gids: set[str] = dataclasses.field(default_factory=set)
    """Agents that listed or called tools on it. Several Codex sessions can share a connection."""
    identify: Callable[[], str] | None = None
    """Set once the tools were listed: return the agent's gid, or "" if it is not attached yet."""


class ToolRegistry:
    """The daemon's open MCP connections. After a restart, `fleettrio mcp` reconnects and lists the tools again."""

    def __init__(self) -> None:
        self._clients: list[ToolClient] = []

    @contextlib.contextmanager
    def connected(self, client: ToolClient) -> Iterator[None]:
        self._clients.append(client)
        try:
            yield
        finally:
            self._clients.remove(client)

    def has_listed(self, gid: str) -> bool:
        """Return whether the agent has an open connection on which it listed or called tools."""
        if self._find(gid) is None:
            for client in self._clients:
                if not client.gids and client.identify and (attached := client.identify()):
                    client.gids.add(attached)
        return self._find(gid) is not None

    def interface(self, gid: str, harness: str) -> Interface:
        """Choose how to phrase instructions for an agent.

        A known harness that has not connected may be starting or reconnecting, or may lack the server. In any other
        program, the MCP client may not be the process that reads the text. Both get the command as a fallback.
        """
        if harness == ACP:  # its program lists the tools while the agent is still starting
            self.has_listed(gid)
        client = self._find(gid)
        if harness in (*HARNESSES, ACP):
            return Interface(
                commands=client is None,
                harness=client.interface.harness if client and harness == ACP else harness,  # the one it is built on
                compat_names=client is not None and client.interface.compat_names,
            )
        return msgspec.structs.replace(client.interface, commands=True) if client else SHELL

    def _find(self, gid: str) -> ToolClient | None:
        return next((client for client in self._clients if gid in client.gids), None)
