"""Pool tasks through the public Python client, against Celery on the same broker.

An agent on alpha sends tasks to four worker processes on beta, which echo them. The peer is
`benchmarks/peers/celery_tasks.py`, with as many worker processes. Both have their default prefetch, or the same one.

A batch is `client.map` with bodies of 1 KiB, from the first send to the last reply; Celery calls `delay` for each body,
then `get` for each result. Single calls are sequential. The two alternate after a warm-up of a tenth of the size, in
which fleettrio's prefetch grows. The largest batch runs once, and is compared with the median usual one.

The daemons build the history's index in the pause after a batch, so it counts for their CPU time but not for the
batch's time. A body is one word; `history` measures the indexing of many. CPU time excludes the sender, the workers and
the broker.
"""

import contextlib
import functools
import itertools
import math
import operator
import os
import sys
import time
from collections.abc import Callable, Iterator

import fleettrio
from fleettrio.bench.benchmarks.many_agents import rss_mib
from fleettrio.bench.benchmarks.pool import attach
from fleettrio.bench.context import Context
from fleettrio.bench.hop_result import HopResult
from fleettrio.bench.hop_rounds import Rounds, rate
from fleettrio.bench.host_pair import BODY, HostPair
from fleettrio.bench.peers import CELERY, Peer, PeerMissing, Peers
from fleettrio.bench.processes import MeasurementFailed, run_process
from fleettrio.bench.results import Goal, Row, at_most, ratio_at_least, row
from fleettrio.bench.samples import Samples, quantile
from fleettrio.client.errors import ClientError
from fleettrio.testing.waiting import wait_until

BATCH_TITLE = "Python tasks between two hosts"
_OURS, _POOL = "fleettrio", "role:worker"
_WORKERS, _PREFETCH = 4, 64
_CELERY_DEFAULT_PREFETCH = 4
_DEFAULT_GOAL = ratio_at_least(1.5)
_CALL_GOAL = ratio_at_least(1 / 2.5)
_WORKER = "import fleettrio\nwith fleettrio.connect() as client: client.serve(lambda m: m.text, prefetch={})"
_MAX_ROUNDS = 3
"""A round of full size takes up to half a minute on two cores."""
_TIMEOUT_S = 600.0
_MAX_RESIDENT_MIB = 128


def measure(
    context: Context, tasks: int = 3_000, large: int = 30_000, small: int = 1_000, calls: int = 50
) -> Iterator[Row]:
    """Measure the defaults with batches of each size and sequential calls, then batches of `tasks` with a prefetch."""
    rounds = min(context.rounds, _MAX_ROUNDS)
    with HostPair(context, agents=0) as pair, _Pool(context, pair, rounds, Peers(context)) as pool:
        with pool.serving():
            yield _rate_row("tasks.rate.default.small", pool.batches(small), small, goal=_DEFAULT_GOAL)
            batches = pool.batches(tasks)
            yield _rate_row("tasks.rate.default", batches, tasks, goal=_DEFAULT_GOAL)
            title = "CPU of both daemons per task, including the history's index"
            yield batches.row("tasks.cpu", title, "µs", lambda batch: batch.sending_us + batch.receiving_us, _OURS)
            title = "single call to a pool: median"
            yield pool.calls(calls).row("tasks.call", title, "ms", _median_ms, _OURS, CELERY.name, goal=_CALL_GOAL)
            if not batches.failure_of(_OURS):
                context.progress.step(f"one batch of {large:,}")
                yield from _large_rows(pair, pool.batch(large), batches, tasks)
        with pool.serving(_PREFETCH):
            yield _rate_row("tasks.rate", pool.batches(tasks), tasks, _PREFETCH, ratio_at_least(1))


def measure_batch(context: Context, pair: HostPair, tasks: int, *, with_celery: bool = False) -> Row:
    """Measure only the default rate in a single batch of `tasks`, on hosts that are already running."""
    with _Pool(context, pair, 1, Peers(context) if with_celery else None) as pool, pool.serving():
        return _rate_row("tasks.rate", pool.batches(tasks), tasks, peer=CELERY.name if with_celery else "")


def _rate_row(
    row_id: str,
    batches: Rounds,
    tasks: int,
    prefetch: int | None = None,
    goal: Goal | None = None,
    peer: str = CELERY.name,
) -> Row:
    title = f"{BATCH_TITLE}, batch of {tasks:,}, {_describe(prefetch)}"
    return batches.row(row_id, title, "tasks/s", rate, _OURS, peer, goal=goal)


def _describe(prefetch: int | None) -> str:
    return f"prefetch of {prefetch}" if prefetch else "default prefetch"


def _large_rows(pair: HostPair, large: HopResult, batches: Rounds, tasks: int) -> Iterator[Row]:
    ours, usual = (Samples((1e6 / value,)) for value in (large.rate, batches.samples(_OURS, rate).median))
    title, goal = f"time per task in a batch of {large.count:,}", ratio_at_least(1 / 1.2)
    yield row("tasks.scaling", title, "µs", ours, usual, peer_name=f"batch of {tasks:,}", goal=goal)
    peak = Samples((max(rss_mib(host.pid, peak=True) for host in (pair.alpha, pair.beta)),))
    title = f"peak memory of the larger daemon, batch of {large.count:,}"
    yield row("tasks.memory", title, "MiB", peak, goal=at_most(_MAX_RESIDENT_MIB))


def _median_ms(calls: HopResult) -> float:
    return 1e3 * quantile(calls.latencies, 0.5)


class _Pool(contextlib.AbstractContextManager["_Pool"]):
    """The sender and the workers of both systems, or only fleettrio's without `peers`. Measure inside `serving`."""

    def __init__(self, context: Context, pair: HostPair, rounds: int, peers: Peers | None) -> None:
        self._context, self._pair, self._peers, self._rounds = context, pair, peers, rounds
        self._tokens = [attach(pair.beta, f"w{number}", "worker") for number in range(_WORKERS)]
        token = attach(pair.alpha, "lead", "lead")
        self._client = fleettrio.connect(home=pair.alpha.env["FLEETTRIO_HOME"], token=token)
        self._celery_failure = ""

    def __exit__(self, *_: object) -> None:
        self._client.close()

    @contextlib.contextmanager
    def serving(self, prefetch: int | None = None) -> Iterator[None]:
        """Run the workers of both systems, or only fleettrio's if Celery's cannot start."""
        self._context.progress.step(f"starting {_WORKERS} workers, {_describe(prefetch)}")
        wait_until("the earlier workers have left", lambda: not self._rooms())
        command = [sys.executable, "-P", "-c", _WORKER.format(prefetch)]
        with contextlib.ExitStack() as workers:
            for token in self._tokens:
                workers.enter_context(run_process(command, b"", {**self._pair.beta.env, "FLEETTRIO_TOKEN": token}))
            try:
                if self._peers:
                    workers.enter_context(self._peers.workers(CELERY, _WORKERS, prefetch or _CELERY_DEFAULT_PREFETCH))
            except (PeerMissing, MeasurementFailed) as error:
                self._celery_failure = str(error)
            wait_until("the sender sees every worker's room", lambda: self._rooms() == [prefetch or 1] * _WORKERS)
            yield

    def _rooms(self) -> list[int]:
        return [agent.room for agent in self._client.agents() if agent.room]

    def batches(self, count: int) -> Rounds:
        return self._compare(count, self.batch, Peers.batch)

    def calls(self, count: int) -> Rounds:
        return self._compare(count, self._calls, Peers.calls)

    def _compare(
        self, count: int, ours: Callable[[int], HopResult], theirs: Callable[[Peers, Peer, int], HopResult]
    ) -> Rounds:
        rounds = Rounds(self._context, 0, warmup=math.ceil(count / 10))
        rounds.add(_OURS, ours, count)
        if self._celery_failure:
            rounds.failures[CELERY.name] = self._celery_failure
        elif self._peers:
            rounds.add(CELERY.name, functools.partial(theirs, self._peers, CELERY), count)
        rounds.run(rounds=self._rounds)
        return rounds

    def batch(self, count: int) -> HopResult:
        return self._measured(count, lambda texts: self._client.map(_POOL, texts, any=True, timeout_s=_TIMEOUT_S))

    def _calls(self, count: int) -> HopResult:
        return self._measured(count, lambda texts: (self._client.request(_POOL, text, any=True) for text in texts))

    def _measured(self, count: int, send: Callable[[list[str]], Iterator[fleettrio.Message]]) -> HopResult:
        """Time `count` tasks and check their replies. The CPU time runs on until the daemons have indexed them."""
        texts = [os.urandom(BODY // 2).hex() for _ in range(count)]
        before, times = self._pair.cpu_times(), [time.perf_counter()]
        try:
            for text, reply in zip(texts, send(texts), strict=True):
                if reply.text != text:
                    raise MeasurementFailed(f"task {len(times)} of {count} got the wrong reply")
                times.append(time.perf_counter())
        except ClientError as error:
            raise MeasurementFailed(f"task {len(times)} of {count} failed: {error}") from None
        self._pair.wait_idle()
        self._pair.wait_indexed()
        alpha_s, beta_s, broker_s = map(operator.sub, self._pair.cpu_times(), before, strict=True)
        waits = [ended - began for began, ended in itertools.pairwise(times)]
        return HopResult(count, times[-1] - times[0], alpha_s, beta_s, broker_s, latencies=waits)
