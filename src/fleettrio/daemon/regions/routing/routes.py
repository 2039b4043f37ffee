"""Choose the route to each region.

Without costs, a route follows the tree of `parent` settings:

    destination                     next hop
    below this region               the child on the way to it
    elsewhere                       the parent
    elsewhere, and no parent        the top region of the destination's tree

If a link of that route is missing or down, the route with the fewest links replaces it.

With costs, the cheapest route wins. To prevent flapping, it replaces a working route only after it has been 20% and
5 ms cheaper for three probe rounds in a row.
"""

import heapq
import itertools
from collections.abc import Mapping
from typing import Literal

import msgspec

MARGIN, MARGIN_MS, SWITCH_AFTER = 0.2, 5, 3

Path = tuple[str, ...]
"""The regions on a route, including both ends."""


class Graph(msgspec.Struct, frozen=True):
    """The regions and the links that both ends report as up."""

    parents: Mapping[str, str]
    links: Mapping[str, Mapping[str, int]]
    """The cost from each region to each neighbour, or 0 if neither advertises one."""

    def is_usable(self, path: Path) -> bool:
        return bool(path) and all(b in self.links.get(a, ()) for a, b in itertools.pairwise(path))

    def costs(self, path: Path) -> list[int]:
        """Return the cost of each link on `path`, or an empty list if one is down or has no cost."""
        costs = [self.links.get(a, {}).get(b, 0) for a, b in itertools.pairwise(path)]
        return costs if all(costs) else []

    def floods(self, origin: str, sender: str, receiver: str) -> bool:
        """Return whether `sender` passes a flooded packet of `origin` to its neighbour `receiver`.

        A neighbour of the origin needs only one spare copy. Otherwise the cost in a full mesh would be quadratic.
        """
        direct = self.links.get(origin, {})
        if sender not in direct or receiver not in direct:
            return True
        return not any(other < sender and other in direct for other in self.links[receiver])

    def ancestry(self, region: str) -> Path:
        """Return the path from `region` to the top of its tree. It stops before closing a cycle."""
        path = [region]
        while (parent := self.parents.get(path[-1])) and parent not in path:
            path.append(parent)
        return tuple(path)

    def tree_path(self, source: str, target: str) -> Path:
        """Return the route along the tree, whether or not its links are up."""
        up, down = self.ancestry(source), self.ancestry(target)
        for index, region in enumerate(up):
            if region in down:
                return (*up[:index], *down[down.index(region) :: -1])
        return (*up, *reversed(down))

    def shortest_paths(self, source: str, *, by_cost: bool, without: Path = ()) -> dict[str, Path]:
        """Run Dijkstra's algorithm on costs or on link counts, avoiding the link `without`. Names break ties."""
        paths: dict[str, Path] = {}
        heap: list[tuple[int, int, Path]] = [(0, 0, (source,))]
        while heap:
            total, length, path = heapq.heappop(heap)
            if path[-1] in paths:
                continue
            paths[path[-1]] = path
            for neighbour, cost in self.links.get(path[-1], {}).items():
                if neighbour not in paths and (cost or not by_cost) and (path[-1], neighbour) != without:
                    heapq.heappush(heap, (total + (cost if by_cost else 1), length + 1, (*path, neighbour)))
        return paths

    def alternative(self, path: Path) -> Path:
        """Return the best other route between the ends of `path`, or an empty path."""
        by_cost = bool(self.costs(path))
        others = (self.shortest_paths(path[0], by_cost=by_cost, without=link) for link in itertools.pairwise(path))
        found = [paths[path[-1]] for paths in others if path[-1] in paths]
        return min(found, key=lambda other: (sum(self.costs(other)) if by_cost else 0, len(other), other), default=())


class Route(msgspec.Struct, frozen=True):
    """A route and the reason for choosing it (see `schema.regions.RegionRoute`)."""

    path: Path
    reason: Literal["tree", "detour", "cheapest", "within-margin", "switching"]
    rounds_beaten: int = 0


class RouteTable:
    """The current route from `source` to each reachable region."""

    def __init__(self, source: str) -> None:
        self._source = source
        self.routes: dict[str, Route] = {}

    def path_to(self, region: str) -> Path:
        """Return the route to `region`, or an empty path if it is unreachable."""
        return route.path if (route := self.routes.get(region)) else ()

    def update(self, graph: Graph, *, cost_aware: bool, ttl: int, is_probe_round: bool) -> None:
        """Choose all routes again.

        A route exceeds `ttl` only if the tree itself does and nothing shorter exists. Messages then fail instead of
        waiting, because no repaired link will help them.
        """
        cheapest = graph.shortest_paths(self._source, by_cost=True) if cost_aware else {}
        before, self.routes = self.routes, {}
        for region, shortest in graph.shortest_paths(self._source, by_cost=False).items():
            tree = graph.tree_path(self._source, region)
            if region == self._source:
                continue
            if region in cheapest and len(cheapest[region]) - 1 <= ttl:
                current = before.get(region)
                current = current if current and len(current.path) - 1 <= ttl else None
                self.routes[region] = _with_hysteresis(graph, current, cheapest[region], is_probe_round)
            elif graph.is_usable(tree) and (len(tree) - 1 <= ttl or len(shortest) - 1 > ttl):
                self.routes[region] = Route(tree, "tree")
            elif len(shortest) - 1 <= ttl:
                self.routes[region] = Route(shortest, "detour")


def _with_hysteresis(graph: Graph, current: Route | None, best: Path, is_probe_round: bool) -> Route:
    if current is None or not (cost := sum(graph.costs(current.path))):
        return Route(best, "cheapest")
    saving = cost - sum(graph.costs(best))
    if saving < max(MARGIN * cost, MARGIN_MS):
        return Route(current.path, "within-margin" if saving else "cheapest")
    rounds = current.rounds_beaten + is_probe_round
    return Route(best, "cheapest") if rounds >= SWITCH_AFTER else Route(current.path, "switching", rounds)
