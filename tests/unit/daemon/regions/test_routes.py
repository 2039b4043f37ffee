"""The forwarding table, Dijkstra's algorithm and hysteresis."""

import itertools
import random
from collections import defaultdict

import pytest

from fleettrio.daemon.regions.routing.routes import Graph, RouteTable


def graph(parents=None, **costs):
    """Build a graph from costs such as `ab=10`."""
    links = defaultdict(dict)
    for (a, b), cost in costs.items():
        links[a][b] = links[b][a] = cost
    return Graph(parents or {}, links)


def choose(table, graph, *, cost_aware=True, ttl=8, is_probe_round=True):
    table.update(graph, cost_aware=cost_aware, ttl=ttl, is_probe_round=is_probe_round)
    route = table.routes.get("c")
    return route and ("".join(route.path), route.reason)


@pytest.mark.parametrize("path", ["a", "ag", "ga", "xag", "gax", "agb", "xagb", "gh", "xaghc"])
def test_a_tree_route_climbs_to_the_common_ancestor_or_crosses_at_the_top(path):
    tree = graph({"x": "a", "a": "g", "b": "g", "c": "h"})
    assert "".join(tree.tree_path(path[0], path[-1])) == path


def test_shortest_and_alternative_paths_match_an_exhaustive_search():
    rng = random.Random(0)
    for _ in range(200):
        found = graph(**{a + b: rng.randint(1, 9) for a, b in itertools.combinations("abcde", 2) if rng.random() < 0.6})
        paths = [("a", *via, "e") for n in range(4) for via in itertools.permutations("bcd", n)]
        ranked = sorted(filter(found.is_usable, paths), key=lambda path: (sum(found.costs(path)), len(path), path))
        best = found.shortest_paths("a", by_cost=True).get("e", ())
        assert [best, found.alternative(best)] == [*ranked, (), ()][:2]


@pytest.mark.parametrize(
    ("direct", "half", "switches"), [(100, 41, False), (100, 40, True), (8, 2, False), (9, 2, True)]
)
def test_a_new_route_must_be_a_fifth_and_5_ms_cheaper_for_three_rounds(direct, half, switches):
    table = RouteTable("a")
    choose(table, graph(ac=direct))
    chosen = [choose(table, graph(ac=direct, ab=half, bc=half)) for _ in range(3)]
    assert chosen == ([("ac", "switching")] * 2 + [("abc", "cheapest")] if switches else [("ac", "within-margin")] * 3)


def test_only_consecutive_probe_rounds_count():
    table, fast, slow = RouteTable("a"), graph(ac=10, ab=10, bc=10), graph(ac=200, ab=10, bc=10)
    assert {choose(table, costs)[0] for costs in (fast, slow, slow) * 3} == {"ac"}
    assert {choose(table, slow, is_probe_round=False)[0] for _ in range(5)} == {"ac"}


def test_a_failed_route_is_replaced_at_once():
    table = RouteTable("a")
    choose(table, graph(ac=10, ab=50, bc=50))
    assert choose(table, graph(ab=50, bc=50)) == ("abc", "cheapest")
    assert choose(table, graph(ab=50)) is None


def test_the_tree_applies_without_costs():
    parents = {"a": "b", "c": "b"}
    assert choose(RouteTable("a"), graph(parents, ab=0, bc=0, ac=0)) == ("abc", "tree")
    assert choose(RouteTable("a"), graph(parents, ab=9, bc=9, ac=1), cost_aware=False) == ("abc", "tree")


def test_the_ttl_excludes_a_cheaper_route_and_a_detour():
    assert choose(RouteTable("a"), graph(ac=200, ab=1, bc=1), ttl=1) == ("ac", "tree")
    assert choose(RouteTable("a"), graph(ab=1, bc=1), ttl=1) is None
