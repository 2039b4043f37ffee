"""The memory benchmark in short runs, whose daemons have caches that fill within three rounds."""

import pytest

from fleettrio.bench.benchmarks.scale import memory

SMALL_CACHES = """\
from fleettrio.core.inbound import budgets, exchanges, intake, repeats
from fleettrio.core.state import recent
from fleettrio.daemon.store import cache
from fleettrio.wire import signing

recent.Recent.__init__.__defaults__ = (128,)
cache.MAX_IDS = intake.MAX_RECENT_REPLIES = signing._SIGNATURE_CACHE_SIZE = 64
exchanges.SIDES_PER_HOST = repeats.BODIES_PER_HOST = budgets.MAX_BUDGETS = 32
"""
LEAKS = """\
import os
from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.model.actions import StoreMessage

opened, add, leaked = BrokerLink.opened, cache.WriteCache.add, []

def leak_descriptors(self, now):
    leaked.extend((os.pipe(), os.pipe()))
    opened(self, now)

def leak_objects(self, actions):
    actions = list(actions)
    # A daemon receives half of the messages, so it leaks for the other half here too.
    leaked.extend(object() for action in 2 * actions if type(action) is StoreMessage)
    add(self, actions)

BrokerLink.opened, cache.WriteCache.add = leak_descriptors, leak_objects
"""


@pytest.mark.parametrize(("leaks", "met"), [("", True), (LEAKS, False)], ids=["real", "leaking"])
def test_only_a_daemon_that_leaks_one_object_per_message_misses_the_goals(monkeypatch, context, leaks, met):
    monkeypatch.setattr(memory, "NO_BACKOFF", memory.NO_BACKOFF + SMALL_CACHES + leaks)
    # So few rounds cannot resolve one object per cut. Each has 120 messages, and its count varies by about 130 blocks.
    _, resident, blocks, handles = memory.measure(context, rounds=32, blocks_per_round=60)
    assert (resident.goal, blocks.met, handles.met) == ("", met, met), blocks.notes
