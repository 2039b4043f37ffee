"""Five regions with changing costs and failing links: no loop, one true outcome, and routes near the optimum."""

from collections import Counter

import pytest

from fleettrio.core.model.actions import Ack
from fleettrio.daemon.routing import routes
from fleettrio.daemon.routing.fleet_sync import FleetFileSync
from fleettrio.daemon.routing.links import Links
from fleettrio.daemon.routing.receiver import Receiver
from fleettrio.daemon.routing.sender import Sender
from fleettrio.wire.relay import Hop
from tests.sim.mutants import Mutant
from tests.sim.regions.run import LINK_FAULTS, run_regions

QUICK_SEEDS, SEEDS = 1, 16


@pytest.mark.parametrize("seed", range(QUICK_SEEDS))
def test_guarantees_hold_across_five_regions(seed):
    assert run_regions(seed).violations == []


@pytest.mark.slow
def test_more_seeds_cover_every_kind_of_link_fault():
    runs = [run_regions(seed) for seed in range(QUICK_SEEDS, SEEDS)]
    assert [run for run in runs if run.violations] == []
    seen = Counter(fault for run in runs for fault, count in run.fault_counts.items() if count)
    assert [fault for fault in LINK_FAULTS if seen[fault] < len(runs) / 4] == []
    assert run_regions(QUICK_SEEDS) == runs[0]


def ack_when_sent(send_batch):
    def broken(self, stream, seq, path):
        send_batch(self, stream, seq, path)
        self._context.emit(*(Ack(message.delivery.tag) for message in stream.in_flight.pop(seq)))
        stream.in_flight_bytes = 0

    return broken


def publish_on_arrival(_):
    return lambda self, batch, path: self._publish(self._stream_of(batch, batch.base), batch, path)


def send_back_without_a_trail(forward):
    def broken(self, signed, hop):
        if hop.ttl < 8:
            self.send(hop.path[-1], signed, Hop(path=(self._context.region,), ttl=16, via=(self._context.region,)))
        return forward(self, signed, hop)

    return broken


@pytest.mark.slow
@pytest.mark.parametrize(
    ("check", "patch"),
    [
        ("P1", (Sender, "_send_batch", ack_when_sent)),
        ("P7", (Receiver, "on_batch", publish_on_arrival)),
        ("loop", (Links, "forward", send_back_without_a_trail)),
        ("P1", (FleetFileSync, "on_file", lambda _: lambda *_: None)),
        ("route", (routes, "MARGIN", lambda _: 0.9)),
    ],
)
def test_the_checks_detect_a_deliberate_bug(check, patch):
    with Mutant(check, (patch,)).applied():
        assert any(violation.startswith(check) for seed in range(SEEDS) for violation in run_regions(seed).violations)
