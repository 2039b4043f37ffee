"""Refuse the commands that need the daemon's host while `FLEETTRIO_SOCKET` is set.

They would otherwise act on a home here, or start a second daemon, while their requests go to the shared socket.
"""

from fleettrio._util.locations import SOCKET_VARIABLE
from fleettrio.errors import FleetTrioError
from fleettrio.integrations.harnesses import HARNESSES

AVAILABLE = frozenset(
    {
        *("send", "reply", "wait", "broadcast", "ask", "answer", "inbox", "show", "files", "history", "trace"),
        *("cancel", "interrupt", "claim", "release", "list", "ping", "status", "mcp"),
    }
)


def check_available(command: str) -> None:
    """Raise `FleetTrioError` unless `command` works through the token socket."""
    if command in AVAILABLE:
        return
    hint = f"run it on the daemon's host, without {SOCKET_VARIABLE}"
    if command in HARNESSES:
        hint = (
            f"run `{command}` itself, with `fleettrio mcp` as an MCP server "
            f"that gets {SOCKET_VARIABLE} and FLEETTRIO_TOKEN"
        )
    elif command == "setup":
        hint = f"to configure a client here, run it without {SOCKET_VARIABLE} and FLEETTRIO_TOKEN"
    raise FleetTrioError(f"`fleettrio {command}` is not available while {SOCKET_VARIABLE} is set", hint=hint)
