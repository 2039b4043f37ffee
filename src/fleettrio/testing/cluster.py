"""A private three-node RabbitMQ cluster on loopback, and a fleet that uses it. All methods block."""

import contextlib
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Self

from fleettrio.config.broker import QueueType
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host

__all__ = ("Cluster", "ClusterFleet")


class Cluster:
    """A context manager that starts three clustered nodes, and kills them on exit."""

    def __init__(self, folder: Path) -> None:
        first = BrokerNode(folder / "node1")
        self.nodes = (first, *(BrokerNode(folder / name, join=first) for name in ("node2", "node3")))

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            self.start()
            on_failure.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes:
            node.kill()
            node.close()

    def start(self) -> None:
        """Start every node that is not running."""
        for node in self.nodes:
            if not node.is_running:
                node.start()
                node.evaluate("rabbit:await_startup().")  # until then, new virtual hosts do not start on this node


class ClusterFleet(Fleet):
    """A fleet whose hosts know every node. The first host prefers the first node, the second the second, and so on."""

    def __init__(
        self, cluster: Cluster, *names: str, queue_type: QueueType = "quorum", env: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(cluster.nodes[0], *names, env=env, queue_type=queue_type)
        self._nodes = cluster.nodes

    def _configure(self, host: Host) -> None:
        super()._configure(host)
        first = list(self.hosts).index(host.name) % len(self._nodes)
        uris = [self.uri(node.port) for node in (*self._nodes[first:], *self._nodes[:first])]
        file = host.paths.config_file
        file.write_text(file.read_text().replace(json.dumps([self.uri()]), json.dumps(uris)))
