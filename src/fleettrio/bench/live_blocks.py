"""Count a daemon's live Python memory blocks, which unlike its resident size do not depend on the allocator."""

import os
import pathlib
import signal

from fleettrio.testing.waiting import wait_until

_PATCH = """\
import gc, os, signal, sys, weakref
from trio._core import _run
from fleettrio.core.fleet import bundling
from fleettrio.core.inbound import loop_guard
from fleettrio.core.model import timers
from fleettrio.daemon.methods.activity import traffic

assert _run.DEADLINE_HEAP_MIN_PRUNE_THRESHOLD and timers._STALE_ALLOWED and loop_guard.MIN_SWEEP and traffic.MAX_SAMPLES
_run.DEADLINE_HEAP_MIN_PRUNE_THRESHOLD = timers._STALE_ALLOWED = loop_guard.MIN_SWEEP = 8
traffic.MAX_SAMPLES = 2
assert bundling.MAX_IN_TRANSIT
bundling.MAX_IN_TRANSIT = 64

def count(*_):
    gc.collect()
    dead = sum(type(each) is weakref.ref and each() is None for each in gc.get_objects())
    sys._clear_internal_caches()
    os.symlink(str(sys.getallocatedblocks() - dead), os.path.join({folder!r}, f"blocks-{{os.getpid()}}"))

signal.signal(signal.SIGUSR1, count)
"""
"""Count at SIGUSR1, without the bounded garbage that would hide a small leak.

Stale timers, loop guard entries and answered bundles are swept early instead of by the thousand, and the traffic chart
does not take an hour to fill. sqlite3 keeps weak references to up to 200 closed cursors, and the type cache keeps
attribute names.
"""


def counting_patch(folder: pathlib.Path) -> str:
    """Return the code for `patches.patched` that makes a daemon answer `count_blocks` through `folder`."""
    return _PATCH.format(folder=str(folder))


def count_blocks(folder: pathlib.Path, pid: int) -> int:
    """Return the number of blocks that a patched daemon holds after a full collection."""
    answer = folder / f"blocks-{pid}"  # a symbolic link, which appears together with its content
    os.kill(pid, signal.SIGUSR1)
    wait_until("the daemon has counted its blocks", answer.is_symlink)
    count = int(answer.readlink().name)
    answer.unlink()
    return count
