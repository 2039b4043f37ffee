"""The CPU that a task costs its sender's daemon, in a pool of 20 and in a pool of 2.

An agent with a token sends each batch with `send --lines --wait`. The members are pull clients on a second host that
reply at once.
"""

import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from fleettrio.bench.context import Context
from fleettrio.bench.hop_result import cpu_s
from fleettrio.bench.host_pair import HostPair
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, ratio_at_least, row
from fleettrio.bench.samples import Samples
from fleettrio.schema import Attach, Pull, Reply
from fleettrio.testing.hosts import Host

_LARGE, _SMALL = 20, 2


def measure(context: Context, tasks: int = 500) -> Iterator[Row]:
    sizes, stop = (_LARGE, _SMALL), threading.Event()
    costs: dict[int, list[float]] = {size: [] for size in sizes}
    with HostPair(context, agents=0) as hosts, ThreadPoolExecutor(sum(sizes)) as threads:
        members = {f"w{size}-{number}": f"of{size}" for size in sizes for number in range(size)}
        try:
            for name, role in members.items():
                threads.submit(_work, hosts.beta, attach(hosts.beta, name, role), stop)
            lead = attach(hosts.alpha, "lead", "lead")
            hosts.wait_known("lead@alpha", *(f"{name}@beta" for name in members))
            for number in range(context.rounds + 1):  # the first round warms up
                context.progress.step("sending a batch to each pool", number, context.rounds)
                for size in sizes:
                    costs[size].append(_cost_us(hosts.alpha, lead, size, tasks))
        finally:
            stop.set()
    large, small = (Samples(tuple(costs[size][1:])) for size in sizes)
    title = f"sender's CPU per task, pool of {_LARGE}"
    yield row("pool.cpu", title, "µs", large, small, peer_name=f"pool of {_SMALL}", goal=ratio_at_least(1 / 1.5))


def attach(host: Host, name: str, role: str) -> str:
    """Attach a pull agent and return its token."""
    with host.client() as client:
        token: str = client.call("attach", Attach(name=name, role=role, takes="pull")).token
    return token


def _work(host: Host, token: str, stop: threading.Event) -> None:
    with host.client(token) as client:
        while not stop.is_set():
            for task in client.call("pull", Pull(wait_s=2.0)).messages:
                client.call("reply", Reply(re=task.msg_id, body=task.body))


def _cost_us(host: Host, token: str, size: int, tasks: int) -> float:
    """Send a batch, check that every task got its own reply, and return the daemon's CPU time per task."""
    lines = (json.dumps({"to": f"role:of{size}", "any": True, "text": str(number + 1)}) for number in range(tasks))
    before = cpu_s(host.pid)
    done = host.cli("send", "--lines", "--wait", token=token, given="\n".join(lines).encode())
    spent = cpu_s(host.pid) - before
    results = map(json.loads, done.out.splitlines())
    answered = sum([reply["text"] for reply in each.get("replies", ())] == [str(each["line"])] for each in results)
    if done.code or answered != tasks:
        raise MeasurementFailed(f"{answered} of {tasks} tasks were answered: {done.err[-200:]}")
    return 1e6 * spent / tasks
