"""The time until messages flow again after a node of a three-node cluster with quorum queues is killed.

Each node is killed in turn, while one host sends up to 20 messages a second to an agent on another. The time runs from
the kill until a later message is injected. A run that loses, repeats or reorders a confirmed message has no result.
"""

from collections.abc import Iterator

from fleettrio.bench.context import Context
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, at_most, single_round
from fleettrio.testing.cluster import Cluster, ClusterFleet
from fleettrio.testing.steady_traffic import SteadyTraffic

_TITLE = "resume delivery after a node is killed: slowest of three nodes"
_GOAL = at_most(15)


def measure(context: Context) -> Iterator[Row]:
    return single_round([("failover", _TITLE, "s", _GOAL)], lambda: [max(_kill_each_node(context))])


def _kill_each_node(context: Context) -> list[float]:
    context.progress.step("starting a private cluster")
    seconds = []
    with (
        Cluster(context.folder / "cluster") as cluster,
        ClusterFleet(cluster, "alpha", "beta", env={"FLEETTRIO_TIMERS_BEAT_S": "5"}) as fleet,
    ):
        with SteadyTraffic(fleet["alpha"], fleet["beta"], "worker", is_measured=True) as traffic:
            for number, node in enumerate(cluster.nodes):
                context.progress.step("killing a node", number, len(cluster.nodes))
                cluster.start()
                traffic.wait_flowing()
                node.kill()
                seconds.append(traffic.wait_flowing())
        if violations := traffic.violations():
            raise MeasurementFailed(f"messages were mishandled: {violations}")
    return seconds
