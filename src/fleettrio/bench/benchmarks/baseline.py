"""fleettrio against a peer with equal guarantees, and 100 active inboxes against one.

The peer is `benchmarks/peers/baseline.py`. At 1 KiB, each side uses its fastest window; at 256 KiB, both keep 32
messages in flight. For the inboxes, consecutive messages go to different agents, each with its own connection, so too
few for one inbox are ready together to form a bundle.

The methods are those of `hop` and `latency`. This benchmark has more rounds, so it is the reference for shared rows.
"""

import functools
from collections.abc import Iterator

from fleettrio.bench.benchmarks import hop, latency
from fleettrio.bench.benchmarks.many_agents import are_open
from fleettrio.bench.context import Context
from fleettrio.bench.hop_rounds import Rounds, rate
from fleettrio.bench.host_pair import AGENTS, HostPair
from fleettrio.bench.peers import BASELINE, Peers
from fleettrio.bench.results import Row, ratio_at_least
from fleettrio.bench.traffic import IN_FLIGHT, SendPattern
from fleettrio.testing.waiting import wait_until

ROUND_S = 1.5
ROUNDS_FACTOR = 4
"""The 1 KiB comparisons need more rounds: a round's ratio varies by more than the distance to its goal."""
LARGE_BODY = 256 * 1024
INBOXES = 100
_LARGE_WINDOW = 32
_SINGLE_SENDS = SendPattern(4, IN_FLIGHT)
"""A `send_many` request goes to one inbox, which would hide the cost of interleaving them."""


def measure(context: Context) -> Iterator[Row]:
    ours, *_ = hop.implementations()
    with HostPair(context, ours) as pair:
        peers = Peers(context)
        yield from latency.measure_round_trips(context, {ours: pair}, [BASELINE], ROUNDS_FACTOR * context.rounds)
        yield from _small_bodies(context, pair, peers)
        yield _large_bodies(context, pair, peers)
        yield _active_inboxes(context, pair)


def _small_bodies(context: Context, pair: HostPair, peers: Peers) -> Iterator[Row]:
    rounds = Rounds(context, ROUND_S)
    rounds.add_pair(pair.implementation, pair)
    rounds.add_peer(peers, BASELINE)
    rounds.run(rounds=ROUNDS_FACTOR * context.rounds)
    return hop.baseline_rows(rounds, pair.implementation)


def _large_bodies(context: Context, pair: HostPair, peers: Peers) -> Row:
    rounds, ours = Rounds(context, ROUND_S, warmup=2 * _LARGE_WINDOW), pair.implementation
    pattern = SendPattern(1, _LARGE_WINDOW)
    rounds.add(ours, functools.partial(pair.hop, body=LARGE_BODY, pattern=pattern, readers=AGENTS))
    rounds.add(BASELINE.name, functools.partial(peers.hop, BASELINE, window=_LARGE_WINDOW, body=LARGE_BODY))
    rounds.run()
    title, goal = "hop throughput between two hosts, 256 KiB", ratio_at_least(0.6)
    return rounds.row("hop.baseline.large", title, "msg/s", rate, ours, BASELINE.name, goal=goal, **pair.labels)


def _active_inboxes(context: Context, pair: HostPair) -> Row:
    context.progress.step(f"opening {INBOXES} inboxes")
    pair.grow(INBOXES)
    wait_until(f"{INBOXES} open inboxes", lambda: are_open(pair.beta, INBOXES))
    rounds, many, one = Rounds(context, ROUND_S), f"{INBOXES} inboxes", "one inbox"
    for name, readers in ((many, INBOXES), (one, 1)):
        rounds.add(name, functools.partial(pair.hop, pattern=_SINGLE_SENDS, readers=readers))
    rounds.run(same_count=True)
    title = f"hop throughput to {INBOXES} active inboxes, 1 KiB"
    return rounds.row("hop.inboxes", title, "msg/s", rate, many, one, goal=ratio_at_least(0.75), **pair.labels)
