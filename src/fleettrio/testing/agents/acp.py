"""A fake ACP program: `python -m fleettrio.testing.agents.acp PORT`, where PORT serves an `agents.model.Model`.

Its errors are those of `claude-agent-acp` 0.117.1. It keeps its process id and its conversations in the working
directory, and resumes a conversation after a restart.
"""

import json
import os
import sys
import uuid
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from fleettrio.testing.agents.failures import LOGIN, USAGE_LIMIT, Failure
from fleettrio.testing.agents.model import ask

__all__ = ("PID_FILE",)

PID_FILE = "acp.pid"


def _write(**message: object) -> None:
    print(json.dumps({"jsonrpc": "2.0", **message}), flush=True)


def _error(failure: Failure) -> dict[str, object]:
    if failure.reason == LOGIN:
        return {"code": -32000, "message": "Authentication required"}
    if failure.reason != USAGE_LIMIT:
        return {
            "code": -32603,
            "message": f"Internal error: {failure.claude_text}",
            "data": {"errorKind": failure.claude_code},
        }
    resets_at = f"{datetime.fromtimestamp(failure.resets_at, UTC):%Y-%m-%dT%H:%M:%S}.000Z"
    data = {"poolId": "plan", "resetsAt": resets_at, "errorKind": "rate_limit", "rateLimit": failure.claude_quota}
    return {"code": -32003, "message": failure.claude_text, "data": data}


def _prompt(port: int, session: str, text: str) -> dict[str, object]:
    with open(session, "a", encoding="utf-8", buffering=1) as conversation:
        conversation.write(f"{text}\n")
        said = ask(port, [Path(session).read_text("utf-8")])
        if failure := Failure.parse(said):
            return {"error": _error(failure)}
        conversation.write(f"{said}\n")
    update = {"sessionUpdate": "agent_message_chunk", "content": {"type": "text", "text": said}}
    _write(method="session/update", params={"sessionId": session, "update": update})
    return {"result": {"stopReason": "end_turn"}}


def _respond(port: int, method: str, params: dict[str, Any]) -> dict[str, object]:
    match method:
        case "initialize":
            about = {"protocolVersion": 1, "agentInfo": {"name": "fleettrio", "version": "1.0"}}
            return {"result": about | {"agentCapabilities": {"sessionCapabilities": {"resume": {}}}}}
        case "session/new":
            return {"result": {"sessionId": uuid.uuid4().hex}}
        case "session/resume":
            return {"result": {}}
        case "session/prompt":
            return _prompt(port, params["sessionId"], params["prompt"][0]["text"])
    return {"error": {"code": -32601, "message": "Method not found"}}


def main() -> None:
    Path(PID_FILE).write_text(str(os.getpid()), "utf-8")
    for request in map(json.loads, sys.stdin):
        if "id" in request:
            _write(id=request["id"], **_respond(int(sys.argv[1]), request["method"], request["params"]))


if __name__ == "__main__":
    main()
