"""Count the instructions of whole commands, from the start of Python to its exit, against a running daemon."""

import concurrent.futures
import pathlib
import sys
import tempfile
from collections.abc import Iterable, Mapping

from benchmarks.gate.cachegrind import REPEATABLE, Cachegrind, run_to_end
from fleettrio.bench.busy_agents import add_busy_agents
from fleettrio.bench.installed_hook import HOOK, InstalledHook
from fleettrio.schema import Attach, Send
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.histories import make_history
from fleettrio.testing.hosts import COMMAND, Host

COMMANDS = {
    "send": (*COMMAND, "send", "human", "please review the parser"),
    "reply": (*COMMAND, "reply", "ID", "done"),
    "inbox-take": (*COMMAND, "inbox", "--take"),
    "hook": HOOK,
    "mcp": (*COMMAND, "mcp"),
    "list": (*COMMAND, "list"),
    "status": (*COMMAND, "status"),
    "inbox": (*COMMAND, "inbox"),
    "help": (*COMMAND, "--help"),
    "adapter": (sys.executable, "-P", "-c", "import fleettrio.acp.__main__, fleettrio.acp.headless.claude"),
}
"""`inbox` stands for the commands that click parses. `adapter` is the start of a built-in driver, in every task."""
_LISTED_AGENTS = 100


def count_commands(folder: pathlib.Path, names: Iterable[str], env: Mapping[str, str]) -> dict[str, float]:
    """Return the instructions of each command, run with `env` added. Raises FleetTrioError."""
    counter = Cachegrind(folder)
    with Fleet(None, "alpha", more="") as fleet, concurrent.futures.ThreadPoolExecutor(2) as pool:
        counts = {name: pool.submit(_count, counter, fleet["alpha"], name, env) for name in names}
        return {name: count.result() for name, count in counts.items()}


def _count(counter: Cachegrind, host: Host, name: str, env: Mapping[str, str]) -> int:
    """Run a command twice as an agent of its own. The first run writes the bytecode caches and is not counted."""
    if name == "hook":
        return _count_hook(host, env)
    if name == "list":
        return _count_list(counter, env)
    agent = f"runs-{name}"
    with host.client() as operator:
        token = operator.call("attach", Attach(name=agent)).token
        variables = {**host.env, **REPEATABLE, **env, "FLEETTRIO_TOKEN": token}
        for prefix in ((), counter.command):
            command = COMMANDS[name]
            if name in ("reply", "inbox-take"):
                (sent,) = operator.call("send", Send(to=[agent], body=b"please look at it\n" * 57)).messages
                command = tuple(sent.msg_id if each == "ID" else each for each in command)
            pid = run_to_end([*prefix, *command], variables, host.paths.state_dir)
    return counter.instructions(pid)


def _count_list(counter: Cachegrind, env: Mapping[str, str]) -> int:
    """Like `_count`, as the operator of a host of its own, so that the other commands do not change what is listed."""
    with Fleet(None, "alpha", more="") as fleet:
        host = fleet["alpha"]
        add_busy_agents(host, range(_LISTED_AGENTS), make_history(fleet.folder / "project", 1))
        variables = {**host.env, **REPEATABLE, **env, "FLEETTRIO_TOKEN": host.operator_token}
        for prefix in ((), counter.command):
            pid = run_to_end([*prefix, *COMMANDS["list"]], variables, host.paths.state_dir)
    return counter.instructions(pid)


def _count_hook(host: Host, env: Mapping[str, str]) -> int:
    """Like `_count`, for the hook's shell and Python together. That Python ignores the PYTHON variables in `env`."""
    with tempfile.TemporaryDirectory() as temporary:
        home = pathlib.Path(temporary)
        counter, hook = Cachegrind(home), InstalledHook(host, home)
        counted = (*counter.command, "--trace-children=yes", *HOOK)
        hook.report(lambda own, event: run_to_end(HOOK, {**own, **env}, home, event))
        hook.report(lambda own, event: run_to_end(counted, {**own, **env}, home, event))
        return counter.total()
