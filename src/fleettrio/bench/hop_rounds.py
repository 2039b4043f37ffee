"""Interleaved rounds of throughput measurements, and the rows made from them."""

import functools
from collections.abc import Callable
from typing import Any

from fleettrio.bench.context import Context
from fleettrio.bench.hop_result import HopResult
from fleettrio.bench.host_pair import HostPair
from fleettrio.bench.peers import Peer, PeerMissing, Peers
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Goal, Row, failed_row, row
from fleettrio.bench.samples import Samples, alternate

Metric = Callable[[HopResult], float]
_MAX_MESSAGES = 20_000
_TUNING = 2_000
"""Messages per candidate when choosing a window: about twice the largest window."""


def rate(hop: HopResult) -> float:
    return hop.rate


class Rounds:
    """Named cases with their results per round, and error messages for the cases that failed.

    A case sends as many messages per round as take about `round_s`, but at least the `warmup` that it begins with.
    """

    def __init__(self, context: Context, round_s: float, *, warmup: int = 1_000) -> None:
        self._context, self._round_s, self._warmup = context, round_s, warmup
        self._cases: dict[str, tuple[Callable[[int], HopResult], int]] = {}
        self.hops: dict[str, list[HopResult]] = {}
        self.failures: dict[str, str] = {}
        self.lanes: dict[str, str] = {}
        self.patterns: dict[str, str] = {}
        """A description of the send pattern used for each host pair."""

    def add(self, case: str, run: Callable[[int], HopResult], count: int = 0) -> None:
        """Warm up `run(count)` and add it as a case, or record its failure. A given `count` overrides `round_s`."""
        self._context.progress.step(f"{case}: warming up")
        try:
            fitting = int(run(self._warmup).rate * self._round_s)
        except (MeasurementFailed, PeerMissing) as error:
            self.failures[case] = str(error)
            return
        self.hops[case] = []
        self._cases[case] = run, count or max(self._warmup, min(_MAX_MESSAGES, fitting))

    def add_pair(self, case: str, pair: HostPair) -> None:
        """Add a running pair of hosts, with its fastest send pattern."""

        def run(count: int) -> HopResult:
            return pair.indexed_hop(count, pattern=pair.best_pattern(_TUNING))

        self.add(case, run)
        self.patterns[case], self.lanes[case] = pair.pattern, pair.lane

    def add_peer(self, peers: Peers, peer: Peer) -> None:
        """Add a peer, with its fastest window."""
        self.add(peer.name, lambda count: peers.hop(peer, count, peers.best_window(peer, _TUNING)))

    def run(self, *, same_count: bool = False, rounds: int | None = None) -> None:
        """Measure each case once per round. With `same_count`, all cases send as many messages as the fastest."""
        rounds = rounds or self._context.rounds
        least = max((count for _, count in self._cases.values()), default=0) if same_count else 0
        cases = {
            case: functools.partial(self._measure, case, run, max(count, least))
            for case, (run, count) in self._cases.items()
        }
        for done, (_, _, outcome) in enumerate(alternate(cases, rounds), 1):
            self._context.progress.step(outcome, done, len(cases) * rounds)

    def _measure(self, case: str, run: Callable[[int], HopResult], count: int) -> str:
        try:
            hop = run(count)
        except MeasurementFailed as error:
            self.failures[case] = f"{case}: {error}"
            return f"{case}: failed"
        self.hops[case].append(hop)
        cpu = f", {hop.sending_us:.0f} + {hop.receiving_us:.0f} µs CPU per message" if hop.receiving_s else ""
        return f"{case}: {hop.rate:.0f} msg/s{cpu}"

    def samples(self, case: str, metric: Metric) -> Samples:
        return Samples(tuple(metric(hop) for hop in self.hops[case]))

    def failure_of(self, *cases: str) -> str:
        """Return the combined error messages of `cases`, or "" if all succeeded."""
        return "; ".join(self.failures[case] for case in cases if case in self.failures)

    def row(
        self,
        row_id: str,
        title: str,
        unit: str,
        metric: Metric,
        case: str,
        peer: str = "",
        *,
        goal: Goal | None = None,
        suspect: bool = False,
        notes: tuple[str, ...] = (),
        **labels: Any,
    ) -> Row:
        """Build the row that compares `case` with `peer`. If only the peer failed, the row says so and has no ratio."""
        if failure := self.failure_of(case):
            return failed_row(row_id, title, unit, failure, goal=goal, peer_name=peer, **labels)
        failure = self.failure_of(peer)
        theirs = self.samples(peer, metric) if peer and not failure else None
        labels |= {"goal": goal, "suspect": suspect, "notes": (failure,) if failure else notes}
        return row(row_id, title, unit, self.samples(case, metric), theirs, peer_name=peer, **labels)
