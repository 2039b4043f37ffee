"""Relays whose brokers are a cluster with quorum queues."""

import json

from fleettrio.testing.cluster import Cluster
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.steady_traffic import SteadyTraffic


class ClusteredRegions(RegionFleet):
    """Two regions in one cluster. Every host and the link know all nodes."""

    def __init__(self, cluster):
        more = 'queue_type = "quorum"\n[timers]\nbeat_s = 0.5\n'
        regions = Region("eu"), Region("us", parent="eu")
        super().__init__(cluster.nodes[0], *regions, proxied=False, more=more, queue_type="quorum")
        self.ports = [node.port for node in cluster.nodes]

    def configure(self, region):
        super().configure(region)
        file = self.relay(region).paths.config_file
        for name in self.vhosts:
            uris = [self._uri(name, port) for port in self.ports]
            file.write_text(file.read_text().replace(json.dumps(uris[:1]), json.dumps(uris)))


def test_killing_each_node_under_relayed_traffic_loses_repeats_and_reorders_nothing(tmp_path):
    with Cluster(tmp_path) as cluster, ClusteredRegions(cluster) as fleet:
        with SteadyTraffic(fleet.relay("eu"), fleet.relay("us"), "worker") as traffic:
            for node in cluster.nodes:
                for step in (cluster.start, node.kill):
                    step()
                    traffic.wait_flowing()
        assert traffic.violations() == {}
