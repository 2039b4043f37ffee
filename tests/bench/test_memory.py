"""The memory benchmark at its smallest size."""

import pytest

from fleettrio.bench.benchmarks.scale import memory
from fleettrio.bench.context import Context

pytestmark = pytest.mark.slow

LEAK = """\
import os
from fleettrio.core.fleet.link import BrokerLink

opened, leaked = BrokerLink.opened, []

def leak(self, now):
    leaked.append((os.urandom(8 << 20), os.pipe(), os.pipe()))
    opened(self, now)

BrokerLink.opened = leak
"""


def test_leak_in_each_session_misses_both_goals(monkeypatch, broker):
    monkeypatch.setattr(Context, "broker", lambda _: broker)
    monkeypatch.setattr(memory, "NO_BACKOFF", memory.NO_BACKOFF + LEAK)
    with Context(rounds=1) as context:
        _, growth, handles = memory.measure(context, rounds=8)
    assert (growth.met, handles.met) == (False, False)
    assert growth.measured > 8
