"""Describe a relay's links, routes and problems for `fleettrio regions`."""

from collections.abc import Iterator, Mapping

from fleettrio.core.model.tiers import Lane
from fleettrio.core.receipts.incoming import REPORT
from fleettrio.daemon.regions.routing.relay import Relay
from fleettrio.schema.regions import RegionBacklog, RegionLink, RegionRoute, Regions, RegionView, RelayProblem


def describe_relay(relay: Relay, backlogs: Mapping[tuple[str, Lane], int], errors: Mapping[str, str]) -> Regions:
    """Describe a relay. `errors` says, by region, why a connection to a neighbour's broker is closed."""
    context, graph = relay.context, relay.link_state.graph
    paths = {name: relay.table.path_to(name) for name in sorted({*graph.parents, *relay.bindings.host_counts})}
    paths[context.region] = (context.region,)
    return Regions(
        region=context.region,
        relay=context.host,
        cost_aware=context.settings.cost_aware,
        links=[_describe_link(relay, region, errors.get(region, "")) for region in relay.links.by_region],
        regions=[
            RegionView(
                region=name,
                relay=relay.link_state.relay_of(name),
                parent=graph.parents.get(name, ""),
                hosts=relay.bindings.host_counts[name],
                path=list(path),
                cost_ms=sum(graph.costs(path)),
            )
            for name, path in paths.items()
        ],
        backlogs=[
            RegionBacklog(region=name, messages=backlogs[name, Lane.DATA], control=backlogs[name, Lane.CONTROL])
            for name in paths
            if (name, Lane.DATA) in backlogs
        ],
        problems=[*_problems(relay), *context.problems],
    )


def describe_route(relay: Relay, host: str) -> RegionRoute:
    """Describe the route to a host, and the best alternative."""
    region, graph = relay.bindings.region_of(host), relay.link_state.graph
    route = relay.table.routes.get(region)
    if region == relay.context.region:
        return RegionRoute(host=host, region=region, reason="local", path=[region])
    if route is None:
        return RegionRoute(host=host, region=region, reason="unreachable" if region else "unknown-host")
    alternative = graph.alternative(route.path)
    return RegionRoute(
        host=host,
        region=region,
        reason=route.reason,
        path=list(route.path),
        costs_ms=graph.costs(route.path),
        alternative=list(alternative),
        alternative_costs_ms=graph.costs(alternative),
    )


def _describe_link(relay: Relay, region: str, error: str) -> RegionLink:
    link, me = relay.links.by_region[region], relay.context.host
    settings, (reason, refusal) = link.settings, relay.links.failure(region)
    silence = "does not answer probes" if settings.uris else "is not connected to this region's broker"
    causes = {
        "neighbour-refused": f"{me} refuses {settings.relay}: {refusal}",
        "refused-by-neighbour": f"{settings.relay} refuses {me}: {refusal}",
        "unanswered": f"{settings.relay} is connected but does not answer; it may refuse the key of {me}",
    }
    return RegionLink(
        region=settings.region,
        relay=settings.relay,
        state="up" if link.is_up else "down",
        dials=bool(settings.uris),
        connections=len(link.connections) if link.is_up else 0,
        rtt_ms=link.cost,
        detail="" if link.is_up else causes.get(reason) or error or f"{settings.relay} {silence}",
        reason=reason,
    )


def _problems(relay: Relay) -> Iterator[RelayProblem]:
    context, graph = relay.context, relay.link_state.graph
    if REPORT not in context.verifier.fleet.grants(context.host):
        text = f"{context.host} lacks the report grant, so other relays ignore it"
        yield RelayProblem("no-grant", text, "add the grant on the fleet's owner, and import the fleet file everywhere")
    for region in relay.fleet_sync.overdue:
        text = f"{relay.link_state.relay_of(region)}, the relay of {region}, has another fleet file than {context.host}"
        yield RelayProblem("fleet-file-differs", text, "run `fleettrio doctor` on both, and import the owner's file")
    ancestry = graph.ancestry(context.region)
    if parent := graph.parents.get(ancestry[-1]):
        text = f"the parents of the regions form a cycle: {' > '.join((*ancestry, parent))}"
        yield RelayProblem("parent-cycle", text, "remove `regions.parent` from the top region")
    for region, path in graph.shortest_paths(context.region, by_cost=False).items():
        if len(path) - 1 > context.settings.ttl:
            text = f"{region} is {len(path) - 1} links away, but regions.ttl is {context.settings.ttl}"
            yield RelayProblem("ttl", text, "raise `regions.ttl`, or add a link")
