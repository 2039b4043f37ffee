"""The CPU that metrics add to a hop.

The cost is far below the noise between two runs, and even two identical daemons differ by about as much. So signals
switch recording on and off in the same daemons, between batches that are short enough to share machine conditions.

Each round charges one scrape of each daemon to the side with metrics. Tracking each inbox's oldest message cannot be
switched off, and counts on both sides. The margin of error is half the 95 % confidence interval of the mean ratio.
"""

import os
import random
import signal
import statistics
import sys
import time
from collections.abc import Iterator, Sequence

from fleettrio.bench.context import Context
from fleettrio.bench.hop_result import cpu_s
from fleettrio.bench.host_pair import BODY, HostPair
from fleettrio.bench.patches import SWITCHED_METRICS
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, at_most, failed_row, ratio_at_least, row
from fleettrio.bench.samples import Samples, ratios
from fleettrio.bench.scraper import Scraper
from fleettrio.client.connection import Client
from fleettrio.schema import Confirm, Empty, Pull, Send, SendMany, Wait
from fleettrio.schema.claims import Claim

BATCH = 256
_WARMUP_PAIRS = 4
_WAIT_S = 50.0
_POLL_S = 0.01
_T_95 = 2.145
"""Student's t for a 95 % confidence interval from 15 rounds."""
_TITLE, _MARGIN_TITLE = "CPU of both daemons per message, with metrics", "margin of error of that ratio"


def measure_metrics_cost(context: Context, rounds: int = 15, pairs: int = 24) -> Iterator[Row]:
    """Compare `pairs` batches with metrics and as many without, in each of at least two `rounds`."""
    goal, margin_goal = ratio_at_least(1 / 1.03), at_most(3)
    try:
        on, off = _measure_rounds(context, rounds, pairs)
    except MeasurementFailed as error:
        yield failed_row("monitoring.hop", _TITLE, "µs", str(error), goal=goal)
        yield failed_row("monitoring.hop.margin", _MARGIN_TITLE, "%", str(error), goal=margin_goal)
        return
    added = [100 * (ratio - 1) for ratio in ratios(on, off).values]
    margin = _T_95 * statistics.stdev(added) / rounds**0.5
    notes = [f"metrics add {statistics.mean(added):.1f} ± {margin:.1f} % on average"]
    yield row("monitoring.hop", _TITLE, "µs", on, off, peer_name="without", goal=goal, notes=notes)
    yield row("monitoring.hop.margin", _MARGIN_TITLE, "%", Samples((margin,)), goal=margin_goal)


def _measure_rounds(context: Context, rounds: int, pairs: int) -> tuple[Samples, Samples]:
    """Return each round's CPU microseconds per message, with metrics and without."""
    with Scraper() as sending, Scraper() as receiving, HostPair(context, agents=1, patch=SWITCHED_METRICS) as hosts:
        for host, scraper in ((hosts.alpha, sending), (hosts.beta, receiving)):
            host.stop()
            host.up(scraper.env)
        hosts.wait_idle()
        with hosts.alpha.client() as source, hosts.beta.client(hosts.tokens[0]) as sink:
            run_round(hosts, source, sink, (sending, receiving), _WARMUP_PAIRS)
            costs = []
            for number in range(rounds):
                context.progress.step("sending with and without metrics", number, rounds)
                costs.append(run_round(hosts, source, sink, (sending, receiving), pairs))
        expected = (_WARMUP_PAIRS + rounds * pairs) * BATCH
        for scraper, side in ((sending, "sent"), (receiving, "received")):
            if (counted := scraper.total(f"fleettrio_{side}_outcomes_total")) != expected:
                raise MeasurementFailed(f"the metrics count {counted:.0f} {side} messages instead of {expected}")
    return Samples(tuple(cost[True] for cost in costs)), Samples(tuple(cost[False] for cost in costs))


def run_round(
    hosts: HostPair, source: Client, sink: Client, scrapers: Sequence[Scraper], pairs: int
) -> dict[bool, float]:
    """Return the CPU microseconds per message, keyed by whether the switched feature was on."""
    pids = (hosts.alpha.pid, hosts.beta.pid)
    batch = SendMany([Send(to=hosts.addresses, body=os.urandom(BODY))] * BATCH)
    spent = {True: 0.0, False: 0.0}
    for number in range(pairs):
        # A fixed order could fall into step with periodic work, such as the store's checkpoints.
        for is_on in random.sample((True, False), 2):
            for pid in pids:
                os.kill(pid, signal.SIGUSR1 if is_on else signal.SIGUSR2)
            before = sum(map(_exact_cpu_s, pids))
            if is_on and number == 0:
                for scraper in scrapers:
                    scraper.scrape()
            _hop(source, sink, batch)
            spent[is_on] += sum(map(_exact_cpu_s, pids)) - before
    return {is_on: 1e6 * seconds / (pairs * BATCH) for is_on, seconds in spent.items()}


def _hop(source: Client, sink: Client, batch: SendMany) -> None:
    """Send a batch, acknowledge it at the recipient, and wait for its receipts."""
    source.call("send_many", batch)
    received: list[str] = []
    while len(received) < len(batch.messages):
        pulled = sink.call("pull", Pull(limit=200, wait_s=_WAIT_S))
        if not pulled.messages:
            raise MeasurementFailed(f"only {len(received)} of {len(batch.messages)} messages arrived")
        received += [message.msg_id for message in pulled.messages]
        sink.call("confirm", Confirm(pulled.cursor))
    deadline = time.monotonic() + _WAIT_S
    # Waiting for every id would add much work to the hop. The last one's receipt may overtake others, so check them.
    source.call("wait", Wait(received[-1:], "delivered", _WAIT_S))
    while source.call("status", Empty()).outstanding:
        if time.monotonic() > deadline:
            raise MeasurementFailed(f"a delivery receipt did not arrive within {_WAIT_S:g} s")
        time.sleep(_POLL_S)
    # Outcomes are recorded after their commit. Commits are ordered, so wait for a later one.
    source.call("claim", Claim(received[-1]))


def _exact_cpu_s(pid: int) -> float:
    """Return a process's CPU seconds. On Linux, read the clock that `clock_getcpuclockid` names: it has no ticks."""
    return time.clock_gettime(~pid << 3 | 2) if sys.platform == "linux" else cpu_s(pid)
