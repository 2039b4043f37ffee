"""An ACP program that fleettrio does not know. It answers each prompt with the next text in the given JSON file."""

import json
import sys
from pathlib import Path

RESULTS = {
    "initialize": {"protocolVersion": 1, "agentInfo": {"name": "in-house", "version": "1.0"}},
    "session/new": {"sessionId": "only"},
    "session/prompt": {"stopReason": "end_turn"},
}


def write(**message):
    print(json.dumps({"jsonrpc": "2.0", **message}), flush=True)


def main():
    answers = iter(json.loads(Path(sys.argv[1]).read_bytes()))
    for request in map(json.loads, sys.stdin):
        if request["method"] == "session/prompt":
            answer = next(answers)
            for chunk in (answer[:5], answer[5:]):
                update = {"sessionUpdate": "agent_message_chunk", "content": {"type": "text", "text": chunk}}
                write(method="session/update", params={"sessionId": "only", "update": update})
        if request["method"] in RESULTS:
            write(id=request["id"], result=RESULTS[request["method"]])
        elif "id" in request:
            write(id=request["id"], error={"code": -32601, "message": "Method not found"})


if __name__ == "__main__":
    main()
