"""Fake agents that read messages immediately and log the time: `python -m fleettrio.bench.readers MODE LOG`.

    pull     a client that waits for messages; with `--answer` it replies to each
    stream   a long-running process that reads one line per message; with `--answer` it replies over the socket
    acp      an Agent Client Protocol agent that ends each turn at once
    mcp      a client that polls through `fleettrio mcp`

Each message appends `{"event": "turn", "at": SECONDS, "parent": PID}` to LOG, with the wall-clock time.
"""

import json
import os
import pathlib
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

from fleettrio._util.locations import socket_path
from fleettrio.client.connection import Client
from fleettrio.schema import Confirm, Pull, Reply
from fleettrio.testing.hosts import COMMAND

_WAIT_S = 50.0
ANSWER = os.urandom(1024)
"""As large as the request, because the peers echo theirs."""


def _connect() -> Client:
    return Client.connect(pathlib.Path(socket_path(os.environ)), os.environ.get("FLEETTRIO_TOKEN", ""))


def pull(log_turn: Callable[[], None], *, answers: bool) -> None:
    """Pull messages forever. A reply acknowledges its message; otherwise acknowledge explicitly."""
    with _connect() as client:
        print("READY", flush=True)
        while True:
            pulled = client.call("pull", Pull(limit=1, wait_s=_WAIT_S))
            for message in pulled.messages:
                log_turn()
                if answers:
                    client.call("reply", Reply(re=message.msg_id, body=ANSWER))
            if pulled.messages and not answers:
                client.call("confirm", Confirm(pulled.cursor))


def stream(log_turn: Callable[[], None], *, answers: bool) -> None:
    client = _connect() if answers else None
    for line in sys.stdin.buffer:
        log_turn()
        if client is not None:
            client.call("reply", Reply(re=json.loads(line)["id"], body=ANSWER))
        print(json.dumps({"type": "result", "text": ""}), flush=True)


def acp(log_turn: Callable[[], None], *, answers: bool) -> None:
    del answers
    results = {
        "initialize": {"protocolVersion": 1, "agentInfo": {"name": "fleettrio", "version": "1.0"}},
        "session/new": {"sessionId": "bench"},
        "session/prompt": {"stopReason": "end_turn"},
    }
    for line in sys.stdin.buffer:
        request = json.loads(line)
        if request["method"] == "session/prompt":
            log_turn()
        if "id" in request:
            print(json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": results[request["method"]]}), flush=True)


def mcp(log_turn: Callable[[], None], *, answers: bool) -> None:
    del answers
    shim = subprocess.Popen([*COMMAND, "mcp"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert shim.stdin is not None
    assert shim.stdout is not None

    def request(number: int, method: str, params: dict[str, Any]) -> dict[str, Any]:
        assert shim.stdin is not None
        assert shim.stdout is not None
        call = {"jsonrpc": "2.0", "id": number, "method": method, "params": params}
        shim.stdin.write(json.dumps(call).encode() + b"\n")
        shim.stdin.flush()
        while True:
            answer: dict[str, Any] = json.loads(shim.stdout.readline())
            if answer.get("id") == number:
                return answer

    client_info = {"name": "bench", "version": "1"}
    request(1, "initialize", {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client_info})
    shim.stdin.write(b'{"jsonrpc":"2.0","method":"notifications/initialized"}\n')
    print("READY", flush=True)
    number = 1
    while True:
        number += 1
        poll = {"name": "fleet_poll", "arguments": {"wait_s": 20}}
        answer = request(number, "tools/call", poll)["result"]
        if answer.get("structuredContent", {}).get("messages"):
            log_turn()


def main() -> None:
    mode, file, *options = sys.argv[1:]
    with open(file, "ab") as log:

        def log_turn() -> None:
            log.write(json.dumps({"event": "turn", "at": time.time(), "parent": os.getppid()}).encode() + b"\n")
            log.flush()

        {"pull": pull, "stream": stream, "acp": acp, "mcp": mcp}[mode](log_turn, answers="--answer" in options)


if __name__ == "__main__":
    main()
