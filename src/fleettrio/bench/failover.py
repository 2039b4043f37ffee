"""The time until messages flow again after a node of a three-node cluster with quorum queues is killed."""

from __future__ import annotations

from collections.abc import Iterator

from fleettrio.bench.context import Context
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, at_most, failed_row, row
from fleettrio.bench.samples import Samples
from fleettrio.errors import FleetTrioError
from fleettrio.testing.cluster import Cluster, ClusterFleet
from fleettrio.testing.steady_traffic import SteadyTraffic

__all__ = ("measure",)

_TITLE = "resume delivery after a node is killed: slowest of three nodes"
_GOAL = at_most(15)


def measure(context: Context) -> Iterator[Row]:
    try:
        seconds = _kill_each_node(context)
    except FleetTrioError as error:
        yield failed_row("failover", _TITLE, "s", str(error), goal=_GOAL)
        return
    yield row("failover", _TITLE, "s", Samples((max(seconds),)), goal=_GOAL, fsync="FULL")


def _kill_each_node(context: Context) -> list[float]:
    context.progress.step("starting a private cluster")
    seconds = []
    with (
        Cluster(context.folder / "cluster") as cluster,
        ClusterFleet(cluster, "alpha", "beta", env={"FLEETTRIO_TIMERS_BEAT_S": "5"}) as fleet,
    ):
        with SteadyTraffic(fleet["alpha"], fleet["beta"], "worker") as traffic:
            for number, node in enumerate(cluster.nodes):
                context.progress.step("killing a node", number, len(cluster.nodes))
                cluster.start()
                traffic.wait_flowing()
                node.kill()
                seconds.append(traffic.wait_flowing())
        if violations := traffic.violations():
            raise MeasurementFailed(f"messages were mishandled: {violations}")
    return seconds
