"""Time of a send from a git worktree with a long history, against one with a short history.

Each send goes through a real daemon, which takes a snapshot of the worktree and of a file that the body names. The
repositories are synthetic, with a linear history and no commit graph.
"""

import functools
import pathlib
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from typing import Any

from fleettrio import _accel
from fleettrio.bench.context import Context
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, failed_row, ratio_at_least, row
from fleettrio.bench.samples import Samples, interleaved
from fleettrio.client.connection import CallFailed, Client
from fleettrio.errors import FleetTrioError
from fleettrio.schema import Attach, Send
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.histories import TRACKED_FILE, add_commit, make_history

LONG, SHORT = 50_000, 100
SENDS = 15
"""Sends per repository and round."""
_GOAL = ratio_at_least(1 / 1.5)
_WALK_LIMIT_S = 60.0


def measure(context: Context) -> Iterator[Row]:
    source = f"from a repository of {LONG:,} commits"
    rows = {
        "repository.send": (f"send {source}", _GOAL),
        "repository.commit": (f"send after a new commit, {source}", _GOAL),
        "repository.first": (f"first send {source}", None),
    }
    labels: dict[str, Any] = {"implementation": _accel.IMPLEMENTATION, "fsync": "FULL"}
    try:
        with tempfile.TemporaryDirectory(dir=context.folder) as folder:
            found = _measure(context, pathlib.Path(folder))
    except (FleetTrioError, OSError, subprocess.CalledProcessError) as error:
        for row_id, (title, goal) in rows.items():
            yield failed_row(row_id, title, "ms", str(error), goal=goal, **labels)
        return
    for (row_id, (title, goal)), samples in zip(rows.items(), found, strict=True):
        yield row(
            row_id, title, "ms", samples["long"], samples["short"], peer_name=f"{SHORT} commits", goal=goal, **labels
        )


def _measure(context: Context, folder: pathlib.Path) -> list[dict[str, Samples]]:
    """Return the samples of repeated sends, of sends after a commit, and of the first sends."""
    context.progress.step("creating the repositories")
    trees = {name: make_history(folder / name, size, name) for name, size in (("short", SHORT), ("long", LONG))}
    with Fleet(None, "desk") as fleet, fleet["desk"].client() as client:
        client.call("attach", Attach(name="reader", takes="pull"))  # without a directory, which would fill the cache
        client.call("send", Send(to=["reader"], body=b"warm up"))
        first = {name: Samples((_first_send_ms(client, tree),)) for name, tree in trees.items()}
        found = []
        for commits in (False, True):
            context.progress.step("sending after commits" if commits else "sending")
            cases = {name: functools.partial(_round_ms, client, tree, commits=commits) for name, tree in trees.items()}
            found.append(interleaved(cases, context.rounds))
    return [*found, first]


def _first_send_ms(client: Client, tree: pathlib.Path) -> float:
    """Return the time until a send has a snapshot, including the attempts that give up on the history's walk."""
    began = time.perf_counter()
    while True:
        try:
            _send_ms(client, tree)
        except CallFailed as error:
            if error.reason != "no-work-tree" or time.perf_counter() - began > _WALK_LIMIT_S:
                raise
        else:
            return 1e3 * (time.perf_counter() - began)


def _round_ms(client: Client, tree: pathlib.Path, *, commits: bool) -> float:
    times = []
    for _ in range(SENDS):
        if commits:
            add_commit(tree)
        times.append(_send_ms(client, tree))
    return statistics.median(times)


def _send_ms(client: Client, tree: pathlib.Path) -> float:
    """Time one send. With `on_stale`, the daemon refuses it rather than omit the snapshot."""
    request = Send(to=["reader"], body=f"please look at {TRACKED_FILE}".encode(), cwd=str(tree), on_stale="drop")
    began = time.perf_counter()
    (message,) = client.call("send", request).messages
    elapsed = time.perf_counter() - began
    if message.exit_code:
        raise MeasurementFailed(f"a send failed: {message.sentence}")
    return 1e3 * elapsed
