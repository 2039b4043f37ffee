"""The time from start to exit of `peek` at an agent on another host, compared with `ping` of that agent."""

from fleettrio.bench.context import Context
from fleettrio.bench.results import Row, ratio_at_least, row
from fleettrio.bench.samples import Samples
from fleettrio.schema import Attach, Send
from fleettrio.schema.steering import Peek
from fleettrio.testing.costs import beside
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import wait_until

MAX_SLOWDOWN = 3
_RUNS = 5
"""The number of runs of each command in a round, which yields their median."""
_AGENT, _QUEUED = "worker@beta", 20
_WORK = 'cat > /dev/null; seq -f "%0100g" 1000; while [ -e "$1" ]; do sleep 1; done'
"""Prints 1,000 lines, and keeps working until the folder `$1` is deleted."""


def measure_peek(context: Context) -> Row:
    """Time both commands alternately against a working agent that has output and a queue."""
    # An installed package has compiled bytecode, but a checkout may be unable to store it.
    cache = {"PYTHONPYCACHEPREFIX": str(context.folder / "bytecode"), "PYTHONDONTWRITEBYTECODE": ""}
    with Fleet(context.broker(), "alpha", "beta", fleet_id="bench", more="") as fleet:
        alpha = fleet["alpha"]
        alpha.ok("host", "grant", "beta", "--own")
        _start_work(fleet)
        env = {**alpha.env, **cache, "FLEETTRIO_TOKEN": alpha.operator_token}
        peek, ping = ([*COMMAND, name, _AGENT] for name in ("peek", "ping"))
        beside(peek, env, given=[b""], than=ping)  # fills the cache
        rounds = []
        for number in range(context.rounds):
            context.progress.step("peek", number + 1, context.rounds)
            rounds.append(beside(peek, env, given=[b""] * _RUNS, than=ping))
    pings, peeks = (Samples(tuple(cost.wall for cost in costs)) for costs in zip(*rounds, strict=True))
    title, goal = "Run fleettrio peek across hosts", ratio_at_least(1 / MAX_SLOWDOWN)
    return row("monitoring.peek", title, "ms", peeks, pings, peer_name="fleettrio ping", goal=goal)


def _start_work(fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    with beta.client() as client:
        client.call("attach", Attach(name="worker", command=["/bin/sh", "-c", _WORK, "sh", str(fleet.folder)]))
        for number in range(1 + _QUEUED):
            client.call("send", Send(to=["worker"], body=f"Task {number}: {'run the tests. ' * 200}".encode()))
        wait_until("the agent has output", lambda: client.call("peek", Peek("worker")).output)
    wait_until("alpha may peek", lambda: alpha.cli("peek", _AGENT).code == 0)
