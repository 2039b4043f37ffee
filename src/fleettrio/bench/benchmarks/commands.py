"""The time from start to exit of `send`, `reply`, `inbox --take` and a hook, compared with `python -c pass`.

Each command runs as a process against a standalone daemon, directly after `python -c pass`, and moves one message. It
runs first outside a git repository and then inside one. There, HEAD does not move and the messages name no file, which
would each start git; `repository` measures those cases.

The hook runs as `setup` installs it, shells included, and reports the starts and ends of turns. Its goal is for CPU
time, because its wall time includes the daemon's commit. Without that launcher it starts Python with `site`, and is
slower.

The commands that only report are compared with `send`, by their own CPU time, on a host whose agents each have a task.
"""

import contextlib
import functools
import statistics
import sys
from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter
from pathlib import Path

from fleettrio.bench.busy_agents import add_busy_agents
from fleettrio.bench.context import Context
from fleettrio.bench.installed_hook import HOOK, InstalledHook
from fleettrio.bench.results import Row, ratio_at_least, row
from fleettrio.bench.samples import Samples
from fleettrio.testing.costs import EMPTY, beside, cost_of
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.histories import make_history
from fleettrio.testing.hosts import COMMAND, Host

MAX_SLOWDOWN, MAX_HOOK_SLOWDOWN, MAX_LIST_SLOWDOWN = 2.5, 1.1, 2.0
_GOAL = ratio_at_least(1 / MAX_SLOWDOWN)
_COMMITS = 100
_FEW_AGENTS, _MANY_AGENTS = 20, 200
_EXCHANGES = 5
"""The number of exchanges in a round, which yields their median."""
_STEPS = {
    "send": ("operator", ("send", "worker", "Please run the tests.")),
    "take": ("worker", ("inbox", "--take", "--wait", "10")),  # fails if there is no message
    "reply": ("worker", ("reply", "@last", "All tests pass.")),
}
"""The caller and the arguments of each command in one exchange."""


def measure(context: Context) -> Iterator[Row]:
    """Yield the rows of the hook, an exchange and the views."""
    # An installed package has compiled bytecode, but a checkout may be unable to store it.
    cache = {"PYTHONPYCACHEPREFIX": str(context.folder / "bytecode"), "PYTHONDONTWRITEBYTECODE": ""}
    with Fleet(None, "alpha", more="", folder=context.folder / "commands") as fleet:
        yield from _hook_rows(context, fleet["alpha"])
        tree = make_history(context.folder / "commands-worktree", _COMMITS)
        for place, where, folder in (("", "", fleet.folder), (".git", " in a git repository", tree)):
            with contextlib.chdir(folder):
                yield from _exchange_rows(context, fleet["alpha"], place, where, cache)
    with Fleet(None, "alpha", more="", folder=context.folder / "views") as fleet, contextlib.chdir(fleet.folder):
        yield from _view_rows(context, fleet["alpha"], tree, _programs()[0][2], cache)


def _programs() -> list[tuple[str, str, list[str]]]:
    """Return the id suffix, label and command of the installed script, if there is one, and of `python -m`."""
    script, module = Path(sys.executable).with_name("fleettrio"), (".module", "python -m fleettrio", [*COMMAND])
    return [("", "fleettrio", [str(script)]), module] if script.exists() else [module]


def _exchange_rows(context: Context, host: Host, place: str, where: str, cache: Mapping[str, str]) -> Iterator[Row]:
    attached = host.ok("attach", "--name", "worker", "--take", "--json", cwd=Path.cwd())
    tokens = {"operator": host.operator_token, "worker": attached.json()["token"]}
    envs = {caller: {**host.env, **cache, "FLEETTRIO_TOKEN": token} for caller, token in tokens.items()}
    for suffix, label, program in _programs():
        for step, (empty, ours) in _rounds(context, host, label + where, program, envs).items():
            title = f"Run {label} {'inbox --take' if step == 'take' else step}{where}"
            yield row(
                f"commands.{step}{place}{suffix}", title, "ms", ours, empty, peer_name="python -c pass", goal=_GOAL
            )


def _view_rows(
    context: Context, host: Host, tree: Path, program: Sequence[str], cache: Mapping[str, str]
) -> Iterator[Row]:
    env = {**host.env, **cache, "FLEETTRIO_TOKEN": host.operator_token}
    agent, task = add_busy_agents(host, range(_FEW_AGENTS), tree)

    def compare(name: str, arguments: Sequence[str], agents: int) -> Row:
        run = functools.partial(beside, [*program, *arguments], env, than=[*program, "send", "human", "A note."])
        run(given=[b""])  # fills the cache
        rounds = []
        for number in range(context.rounds):
            context.progress.step(name, number + 1, context.rounds)
            rounds.append(run(given=[b""] * _EXCHANGES))
            host.ok("inbox", "--take")
        send, ours = (Samples(tuple(costs[side].cpu for costs in rounds)) for side in (0, 1))
        title = f"Run {' '.join(['fleettrio', *arguments[:1]])} with {agents} agents: its CPU time"
        goal = ratio_at_least(1 / MAX_LIST_SLOWDOWN) if "list" in arguments else None
        return row(f"commands.{name}.cpu", title, "ms", ours, send, peer_name="fleettrio send", goal=goal)

    views = {"list": ["list"], "status": ["status"], "show": ["show", task], "peek": ["peek", agent], "overview": []}
    for name, arguments in views.items():
        yield compare(name, arguments, _FEW_AGENTS)
    add_busy_agents(host, range(_FEW_AGENTS, _MANY_AGENTS), tree)
    yield compare("list.many", ["list"], _MANY_AGENTS)


def _hook_rows(context: Context, host: Host) -> Iterator[Row]:
    hook, run = InstalledHook(host, context.folder / "commands-home"), functools.partial(cost_of, HOOK)
    hook.env["PYTHONPATH"] = ""  # it would slow down only the empty program
    hook.report(run)  # fills the cache
    rounds = []
    for number in range(context.rounds):
        context.progress.step("hook", number + 1, context.rounds)
        rounds.append([(cost_of(EMPTY, hook.env), hook.report(run)) for _ in range(2 * _EXCHANGES)])
    for name, title, time_of, goal in (
        ("commands.hook", "Run a hook", attrgetter("wall"), None),
        ("commands.hook.cpu", "Run a hook: its CPU time", attrgetter("cpu"), ratio_at_least(1 / MAX_HOOK_SLOWDOWN)),
    ):
        empty, ours = (
            Samples(tuple(statistics.median(time_of(pair[side]) for pair in pairs) for pairs in rounds))
            for side in (0, 1)
        )
        yield row(name, title, "ms", ours, empty, peer_name="python -c pass", goal=goal)


def _rounds(
    context: Context, host: Host, label: str, program: Sequence[str], envs: Mapping[str, Mapping[str, str]]
) -> dict[str, list[Samples]]:
    """Return the samples of the empty program and of the command, for each step."""
    _exchange(program, envs)  # fills the cache
    rounds = []
    for number in range(context.rounds):
        context.progress.step(label, number + 1, context.rounds)
        rounds.append([_exchange(program, envs) for _ in range(_EXCHANGES)])
        host.ok("inbox", "--take")
    return {
        step: [
            Samples(tuple(statistics.median(times[step][side] for times in exchanges) for exchanges in rounds))
            for side in (0, 1)
        ]
        for step in _STEPS
    }


def _exchange(program: Sequence[str], envs: Mapping[str, Mapping[str, str]]) -> dict[str, tuple[float, float]]:
    """Run each step after an empty program, and return the milliseconds that both took."""
    return {
        step: (cost_of(EMPTY, envs[caller]).wall, cost_of([*program, *arguments], envs[caller]).wall)
        for step, (caller, arguments) in _STEPS.items()
    }
