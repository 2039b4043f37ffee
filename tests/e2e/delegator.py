"""The model of every agent in the guide "Let agents delegate". It calls tools through `fleettrio mcp`.

With the argument `connect`, list the tools and stay connected, as a client does from its start. Two files in the home
directory steer it: a subagent runs until `tested` exists, and the turns of `reviewer` fail once `outage` does.
"""

import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from reviewer import COMMAND, review

REQUEST = "Review the uncommitted changes. One line per finding."
HOME = Path.home()


def connect():
    """Start the MCP server, and return a function that makes a request."""
    server = subprocess.Popen([*COMMAND, "mcp"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def request(method, **params):
        print(json.dumps({"jsonrpc": "2.0", "id": method, "method": method, "params": params}), file=server.stdin)
        return next(line for line in map(json.loads, server.stdout) if line.get("id") == method)["result"]

    request("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo={"name": "fake", "version": "1"})
    print(json.dumps({"jsonrpc": "2.0", "method": "notifications/initialized"}), file=server.stdin)
    return request


def delegate(to, text=REQUEST):
    arguments = {"to": to, "text": text}
    print(json.dumps(arguments), file=sys.stderr)
    assert not connect()("tools/call", name="fleet_send", arguments=arguments).get("isError")
    return f"I have asked {to}."


def findings(diff):
    return "\n".join(review(diff)) or "Approved."


def wait_for_end_of_turn():
    """Take longer than the agent that has delegated needs to end its turn."""
    logs = [log for log in HOME.glob("agent-*.jsonl") if b"Have reviewer" in log.read_bytes()]
    while any(log.read_bytes().rfind(b'"stopped"') < log.read_bytes().rfind(b'"event": "turn"') for log in logs):
        time.sleep(0.1)


def run(*command):
    return subprocess.run(command, capture_output=True, check=True).stdout


def answer(prompt):
    body, fixing = "\n".join(re.findall(r"(?m)^│ ?(.*)", prompt)), HOME / "fixing"
    if result := re.search(r"<result>(.*)</result>", prompt):
        return result[1]
    if "in a subagent" in body:
        return "!subagent until [ -e ~/tested ]; do sleep 0.1; done; echo All 212 tests pass.\nThe tests are running."
    if other := re.match(r"Have (\S+) check", body):
        if "until it approves" not in body:
            return delegate(other[1])
        fixing.touch()
        return delegate(other[1], "Review the uncommitted changes, or approve them.")
    if body.startswith("Review"):
        wait_for_end_of_turn()
        if (HOME / "outage").exists():
            return "!fail"
        return findings(body if "\n+" in body else run("git", "diff").decode())
    if not fixing.exists():
        return f"reviewer found one problem: {body}"
    if body == "Approved.":
        fixing.unlink()
        return "I fixed one problem, and reviewer has approved."
    Path("a.py").write_text(Path("a.py").read_text().replace("== None", "is None"))
    return delegate("reviewer", "Review them again: I have fixed that.")


if __name__ == "__main__":
    if sys.argv[1:] == ["connect"]:
        client = os.getppid()
        (request := connect())("tools/list")
        while os.getppid() == client:
            time.sleep(1)
    else:
        print(answer(sys.stdin.read()))
