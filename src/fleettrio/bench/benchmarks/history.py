"""Search time in a large history, and the cost to a hop of keeping the text of sent messages.

Searches are timed through the socket once the index is built, and their results are checked. The messages are synthetic
prose whose words follow Zipf's law. As in `metrics_cost`, signals switch the keeping of text in the same daemons.
Indexing waits for an idle host, so it is not part of the hop, and has a row of its own.

The search is on one standalone host with 100,000 messages of 80 words, and a round is one search for each case. The
hop's CPU time comes from pairs of batches in random order, and its throughput from alternating rounds of 10,000
messages.
"""

import functools
import itertools
import os
import random
import signal
import string
import time
from collections.abc import Iterator

from fleettrio.bench.benchmarks.metrics_cost import BATCH, run_round
from fleettrio.bench.context import Context
from fleettrio.bench.hop_result import cpu_s
from fleettrio.bench.host_pair import HostPair
from fleettrio.bench.patches import SWITCHED_SENT_TEXT
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, at_most, ratio_at_least, row
from fleettrio.bench.samples import Samples, interleaved
from fleettrio.client.connection import Client
from fleettrio.daemon.store.history.archive import MIN_MISSING
from fleettrio.daemon.store.history.index import missing_blocks
from fleettrio.daemon.store.integrity import open_read_only
from fleettrio.daemon.store.schema import SENT_TEXT
from fleettrio.schema import Attach, Confirm, History, Pull, Send, SendMany
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until

_VOCABULARY, _WORDS, _GROUP = 20_000, 80, 200
_OLDEST = "Überraschung in 東京"
"""The first message. It is the only one for its recipient."""
_TIMEOUT_S = 600.0
_LIMIT = History().limit


def measure(context: Context) -> Iterator[Row]:
    yield from measure_search(context)
    yield from measure_keeping(context)


def measure_search(context: Context, messages: int = 100_000) -> Iterator[Row]:
    """Fill a host through its socket and time searches. `messages` is a multiple of 200."""
    with Fleet(None, "alpha") as fleet:
        host = fleet["alpha"]
        with host.client() as operator:
            worker, quiet = (operator.call("attach", Attach(name=name)).token for name in ("worker", "quiet"))
            operator.call("send", Send(to=["quiet"], body=_OLDEST.encode()))
            with host.client(worker) as sink:
                size = _fill(context, operator, sink, messages)
        context.progress.step("indexing")
        began = cpu_s(host.pid)
        wait_for_index(host)
        cost = Samples((1e6 * (cpu_s(host.pid) - began) / messages,))
        cases = {
            "": ("a word of the oldest message", None, History(search="ÜBERRASCHUNG"), 1),
            ".cjk": ("one Chinese character", None, History(search="京"), 1),
            ".common": ("a common word", None, History(search="even"), _LIMIT),
            ".apart": ("two common words that never occur together", None, History(search="even odd"), 0),
            ".agent": ("an agent's only message", quiet, History(), 1),
        }
        notes = [f"{size // messages} bytes per message"]
        for suffix, (what, token, request, expected) in cases.items():
            with host.client(token) as client:
                times = Samples(tuple(_time_search(client, request, expected) for _ in range(context.rounds)))
            title = f"search of {messages} messages for {what}"
            yield row(f"history.search{suffix}", title, "ms", times, goal=at_most(200), notes=notes)
        yield row("history.index", "CPU to index a message, once the host is idle", "µs", cost, notes=notes)


def _fill(context: Context, source: Client, sink: Client, messages: int) -> int:
    """Send and acknowledge the messages, and return their total size."""
    chance = random.Random(0)  # noqa: S311 - sample data
    letters = string.ascii_lowercase.replace("d", "").replace("v", "")  # so that no word contains `even` or `odd`
    vocabulary = ["".join(chance.choices(letters, k=chance.randint(2, 10))) for _ in range(_VOCABULARY)]
    weights = [*itertools.accumulate(1 / rank for rank in range(1, _VOCABULARY + 1))]
    size = 0
    for sent in range(0, messages, _GROUP):
        context.progress.step("storing messages", sent, messages)
        bodies = [
            " ".join([mark, *chance.choices(vocabulary, cum_weights=weights, k=_WORDS)]).encode()
            for mark in ("even", "odd") * (_GROUP // 2)
        ]
        source.call("send_many", SendMany([Send(to=["worker"], body=body) for body in bodies]))
        pulled = sink.call("pull", Pull(limit=_GROUP))
        if len(pulled.messages) != _GROUP:
            raise MeasurementFailed(f"only {len(pulled.messages)} of {_GROUP} messages arrived")
        sink.call("confirm", Confirm(pulled.cursor))
        size += sum(map(len, bodies))
    return size


def wait_for_index(host: Host) -> None:
    """Wait until fewer blocks lack an index than would start indexing."""
    wait_until("the index is built", lambda: _unindexed_blocks(host) < MIN_MISSING, _TIMEOUT_S)


def _unindexed_blocks(host: Host) -> int:
    time.sleep(0.2)
    with open_read_only(host.paths.store) as connection:
        return len(missing_blocks(connection))


def _time_search(client: Client, request: History, expected: int) -> float:
    began = time.perf_counter()
    found = client.call("history", request).messages
    elapsed = time.perf_counter() - began
    if len(found) != expected:
        raise MeasurementFailed(f"a search for {request.search!r} found {len(found)} messages instead of {expected}")
    return 1e3 * elapsed


def measure_keeping(context: Context, pairs: int = 24, messages: int = 10_000) -> Iterator[Row]:
    """In each round, compare the CPU of `pairs` batches with and without kept text, and the rate of `messages`."""
    with HostPair(context, agents=1, patch=SWITCHED_SENT_TEXT) as hosts:
        context.progress.step("sending with and without kept text")
        with hosts.alpha.client() as source, hosts.beta.client(hosts.tokens[0]) as sink:
            _, *costs = (run_round(hosts, source, sink, (), pairs) for _ in range(1 + context.rounds))
        rates = interleaved(
            {str(is_on): functools.partial(_rate, hosts, messages, is_on) for is_on in (True, False)}, context.rounds
        )
        with open_read_only(hosts.alpha.paths.store) as connection:
            (kept,) = connection.execute("SELECT count(*) FROM bus WHERE gid = ?", (SENT_TEXT,)).fetchone()
    if kept != (expected := (1 + context.rounds) * pairs * BATCH + context.rounds * messages):
        raise MeasurementFailed(f"the sender kept the text of {kept} messages instead of {expected}")
    on, off = (Samples(tuple(cost[is_on] for cost in costs)) for is_on in (True, False))
    title = "CPU of both daemons per message, keeping sent text"
    yield row("history.hop.cpu", title, "µs", on, off, peer_name="without", goal=ratio_at_least(1 / 1.1))
    title = "hop throughput, keeping sent text"
    yield row("history.hop", title, "msg/s", *rates.values(), peer_name="without", goal=ratio_at_least(0.9))


def _rate(hosts: HostPair, messages: int, is_on: bool) -> float:
    os.kill(hosts.alpha.pid, signal.SIGUSR1 if is_on else signal.SIGUSR2)
    return hosts.hop(messages).rate
