"""Count the instructions of whole commands, from the start of Python to its exit, against a running daemon."""

from __future__ import annotations

import concurrent.futures
import json
import pathlib
import sys
from collections.abc import Iterable, Mapping

from fleettrio.bench.counts.cachegrind import REPEATABLE, Cachegrind, run_to_end
from fleettrio.schema import Attach, Send
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, HOOK_PATIENCE, Host

__all__ = ("COMMANDS", "count_commands")

COMMANDS = {
    "send": (*COMMAND, "send", "human", "please review the parser"),
    "reply": (*COMMAND, "reply", "ID", "done"),
    "inbox-take": (*COMMAND, "inbox", "--take"),
    "hook": (sys.executable, "-P", "-m", "fleettrio.clients.hook", "claude"),
    "mcp": (*COMMAND, "mcp"),
    "status": (*COMMAND, "status"),
    "help": (*COMMAND, "--help"),
}
"""`status` stands for the commands that click parses."""
_PROMPT = json.dumps({"hook_event_name": "UserPromptSubmit", "prompt": "hello", "session_id": "s"}).encode()


def count_commands(folder: pathlib.Path, names: Iterable[str], env: Mapping[str, str]) -> dict[str, float]:
    """Return the instructions of each command, run with `env` added. Raises FleetTrioError."""
    counter = Cachegrind(folder)
    with Fleet(None, "alpha", more="") as fleet, concurrent.futures.ThreadPoolExecutor(2) as pool:
        counts = {name: pool.submit(_count, counter, fleet["alpha"], name, env) for name in names}
        return {name: count.result() for name, count in counts.items()}


def _count(counter: Cachegrind, host: Host, name: str, env: Mapping[str, str]) -> int:
    """Run a command twice as an agent of its own. The first run writes the bytecode caches and is not counted."""
    agent, is_hook = f"runs-{name}", name == "hook"
    with host.client() as operator:
        token = operator.call("attach", Attach(name=agent, harness="claude" if is_hook else "")).token
        variables = {**host.env, **REPEATABLE, **env, "FLEETTRIO_TOKEN": token, HOOK_PATIENCE: "60"}
        for prefix in ((), counter.command):
            command = COMMANDS[name]
            if name in ("reply", "inbox-take"):
                (sent,) = operator.call("send", Send(to=[agent], body=b"please look at it\n" * 57)).messages
                command = tuple(sent.msg_id if each == "ID" else each for each in command)
            pid = run_to_end([*prefix, *command], variables, host.paths.state_dir, _PROMPT if is_hook else b"")
    return counter.instructions(pid)
