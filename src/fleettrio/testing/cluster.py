"""A private three-node RabbitMQ cluster on loopback. All methods block."""

from __future__ import annotations

from pathlib import Path
from typing import Self

from fleettrio.testing.broker_node import BrokerNode

__all__ = ("Cluster",)


class Cluster:
    """A context manager that starts three clustered nodes, and kills them on exit."""

    def __init__(self, folder: Path, *, config: str = "") -> None:
        first = BrokerNode(folder / "node1", config=config)
        self.nodes = (first, *(BrokerNode(folder / name, config=config, join=first) for name in ("node2", "node3")))

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self) -> None:
        """Start every node that is not running."""
        for node in self.nodes:
            if not node.is_running:
                node.start()

    def close(self) -> None:
        for node in self.nodes:
            node.kill()
            node.close()
