"""The responses that `fleettrio mcp` gives while no daemon is available.

`initialize` and `tools/list` are answered from a bundled table, so the client has the tools and can use them as soon as
the daemon starts. Until then, each tool call returns an error that says what to do. A probe for the newer protocol
without a handshake is declined: a client that uses the handshake can be connected to a later daemon and notified that
its tools changed.
"""

from __future__ import annotations

import json
import os

from fleettrio import __version__

TYPE_CHECKING = False  # as in `mcp_shim`
if TYPE_CHECKING:
    from typing import Any

TABLE = os.path.join(os.path.dirname(__file__), "tools.json")
"""A copy of the daemon's tool list and instructions. `make docs` generates it, and a test checks that it is current."""
HELD_METHODS = ("initialize", "tools/list", "server/discover", "subscriptions/listen")
"""Requests that are held briefly in case a daemon is starting."""

_START = "Ask the user to run `fleettrio up`"
DAEMON_DOWN = f"The fleettrio daemon is not running, so nothing was done. {_START}, then call again."
DAEMON_STOPPED = (
    "The fleettrio daemon stopped during this call, which may or may not have taken effect. "
    "Before repeating it, check with the trace tool (id @last)."
)
_DID_NOT_RUN = (
    "The fleettrio daemon was not running at session start. The tools work once the user runs `fleettrio up`."
)
_PARSE_ERROR, _INVALID_REQUEST, _METHOD_NOT_FOUND, _SERVER_ERROR = -32700, -32600, -32601, -32000
_HANDSHAKES = ("2024-11-05", "2025-03-26", "2025-06-18", "2025-11-25")
"""Revisions of the protocol that begin with `initialize`, the newest last."""


def answer(request: dict[str, Any], names: str, refused: str) -> dict[str, Any]:
    """Answer a request without the daemon.

    `names` selects an additional set of tools. `refused` is the daemon's explanation, if it is running but rejected
    this client.
    """
    match request["method"]:
        case "initialize":
            return _result(request, _initialize_result(request.get("params"), refused))
        case "tools/list":
            tools = _load_table()["tools"]
            listed = [*tools[""], *(tools[names] if names else ())]
            return _result(request, {"tools": listed, "ttlMs": 0, "cacheScope": "private"})
        case "ping":
            # Only the handshake revisions have `ping`, and their clients reject any key in its result.
            return {"jsonrpc": "2.0", "id": request["id"], "result": {}}
        case "tools/call" | "subscriptions/listen":
            return failure(request, refused or DAEMON_DOWN)
        case _:
            return _error(
                request["id"], _METHOD_NOT_FOUND, "method not available while the fleettrio daemon is not running"
            )


def failure(request: dict[str, Any], why: str) -> dict[str, Any]:
    """Return `why` as a tool error, which the model sees, or as a JSON-RPC error if the request is no tool call."""
    if request["method"] == "tools/call":
        return _result(request, {"content": [{"type": "text", "text": why}], "isError": True})
    return _error(request["id"], _SERVER_ERROR, why)


def wait_ended(request: dict[str, Any], ids: list[str]) -> dict[str, Any]:
    """Answer a call whose wait, for the sent messages `ids` or for any message, ended with the daemon down."""
    if not ids:
        return failure(request, DAEMON_DOWN)
    return failure(
        request,
        f"Sent. Do not resend. The fleettrio daemon stopped during the wait. {_START}, "
        f"then poll with re={json.dumps([msg_id[-8:] for msg_id in ids])}.",
    )


def invalid_message(line: bytes) -> dict[str, Any]:
    """Return the same error as the daemon for a line that is not a valid JSON-RPC message."""
    try:
        found = json.loads(line)
    except (ValueError, RecursionError) as problem:
        return _error(None, _PARSE_ERROR, f"not JSON: {problem}")
    request_id = found.get("id") if isinstance(found, dict) else None
    return _error(
        request_id if type(request_id) in (str, int) else None, _INVALID_REQUEST, "not a JSON-RPC 2.0 message"
    )


def needs_no_response(line: dict[str, Any]) -> bool:
    """Return whether the line is a notification or a response, neither of which is answered."""
    is_notification = isinstance(line.get("method"), str) and "id" not in line
    return is_notification or "result" in line or "error" in line


def _initialize_result(params: object, refused: str) -> dict[str, Any]:
    wanted = params.get("protocolVersion") if isinstance(params, dict) else None
    return {
        "protocolVersion": wanted if wanted in _HANDSHAKES else _HANDSHAKES[-1],
        "capabilities": {"tools": {"listChanged": True}},
        "serverInfo": {"name": "fleettrio", "version": __version__},
        "instructions": f"{refused or _DID_NOT_RUN} {_load_table()['instructions']}",
    }


def _error(request_id: str | int | None, code: int, message: str) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": request_id, "error": {"code": code, "message": message}}


def _result(request: dict[str, Any], result: dict[str, Any]) -> dict[str, Any]:
    """Build a success response. The newer protocol requires `resultType`, and older ones allow it here."""
    return {"jsonrpc": "2.0", "id": request["id"], "result": {**result, "resultType": "complete"}}


def _load_table() -> dict[str, Any]:
    with open(TABLE, "rb") as file:
        table: dict[str, Any] = json.load(file)
    return table
