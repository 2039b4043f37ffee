"""The methods of the token socket, which is shared with containers and other machines.

1. A caller is the agent whose token it presents (`CallerRules.by_token_only`). Without one, every request is refused.
2. Only the methods in `ALLOWED` are served, also to MCP tools, so a new method is refused until it is added here. None
   of them starts, attaches or stops a program.
3. The daemon uses no path, URL, pid or session id that such a caller names. Requests that may have one check
   `Caller.is_token_only`: worktree snapshots (`methods.messages.causal`), hooks and `socket.sessions`.
"""

from collections.abc import Mapping
from typing import Any

from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FAILED

ALLOWED = frozenset(
    {
        *("hello", "status", "list", "ping", "beside", "agent_state"),
        *("send", "send_many", "broadcast", "coord", "reply", "retry", "ask", "answer", "check_keys", "open_keys"),
        *("wait", "watch", "pull", "confirm", "ack", "work", "wake", "cancel", "cancel_key", "interrupt"),
        *("inbox", "show", "body", "framed", "history", "trace"),
        *("upload", "files", "download"),
        *("claim", "release", "claims"),
        *("hook", "hook.wait", "hook.decision"),
    }
)


def restricted(methods: Mapping[str, Handler]) -> dict[str, Handler]:
    """Return the method table with a refusal in place of each method that is not allowed."""
    return {name: handler if name in ALLOWED else _refusal(name) for name, handler in methods.items()}


def _refusal(method: str) -> Handler:
    async def refuse(_params: Any, _caller: Caller, _connection: Connection) -> Any:
        text = f"`{method}` is not available through the token socket, which is only for messages, files and claims"
        raise CallError(FAILED, "token-socket", text, "ask the operator to do it on the daemon's host")

    return refuse
