"""Regions: the links, backlogs and routes of a relay."""

from typing import Literal

import msgspec

from fleettrio.schema.base import Empty, Line, Methods

__all__ = (
    "METHODS",
    "RegionBacklog",
    "RegionLink",
    "RegionRoute",
    "RegionView",
    "Regions",
    "RegionsReloaded",
    "RelayProblem",
    "ShowRegions",
    "ShowRoute",
)


class RegionLink(msgspec.Struct, kw_only=True):
    """A configured link from a relay to a neighbouring region."""

    region: str
    relay: str
    """The neighbour's relay host."""
    state: Literal["up", "down"]
    dials: bool
    """Whether this relay connects to the neighbour's broker. Otherwise the neighbour connects to this relay's."""
    connections: int
    """The number of open data connections."""
    rtt_ms: int = 0
    """The moving average of the round-trip time, or 0 if the link is down."""
    detail: str = ""
    """Why the link is down."""
    reason: str = ""
    """A code for the cause, if known: this relay refuses the neighbour's key (`neighbour-refused`), the neighbour
    refuses this relay's (`refused-by-neighbour`), or it sends probes but answers none (`unanswered`)."""


class RegionView(msgspec.Struct, kw_only=True):
    """A region, as one relay sees it."""

    region: str
    relay: str = ""
    """Empty if the region's link state has expired."""
    parent: str = ""
    hosts: int = 0
    path: list[str] = []
    """The current route, including both ends. Empty if the region is unreachable."""
    cost_ms: int = 0
    """The sum of the round-trip times along `path`, or 0 if one is not advertised."""


class RegionBacklog(msgspec.Struct, kw_only=True):
    """The messages that a region has not acknowledged yet."""

    region: str
    messages: int
    """Messages for agents."""
    control: int
    """Receipts and other control messages."""


class RelayProblem(msgspec.Struct):
    """A fault in the set-up of the regions."""

    reason: str
    text: str
    hint: str


class Regions(msgspec.Struct, kw_only=True):
    """The state of one relay."""

    region: str
    relay: str
    cost_aware: bool
    links: list[RegionLink]
    regions: list[RegionView]
    """All known regions, including the relay's own."""
    backlogs: list[RegionBacklog]
    problems: list[RelayProblem]


class RegionRoute(msgspec.Struct, kw_only=True):
    """The route from a relay to a host, and why the relay chose it."""

    host: str
    region: str
    """The host's region, or empty if the relay has not received a heartbeat from it."""
    reason: Literal["local", "tree", "detour", "cheapest", "within-margin", "switching", "unreachable", "unknown-host"]
    """`tree` follows the `parent` settings, and `detour` avoids a missing or failed link of the tree. With costs, the
    route is the `cheapest`, or `alternative` is cheaper, but by too little (`within-margin`) or not yet for three
    probes (`switching`)."""
    path: list[str] = []
    """The regions on the route, including both ends."""
    costs_ms: list[int] = []
    """The round-trip time of each link on `path`. Empty if one is not advertised."""
    alternative: list[str] = []
    """The best other route, if there is one."""
    alternative_costs_ms: list[int] = []


class ShowRegions(msgspec.Struct, forbid_unknown_fields=True):
    """Get a relay's links, routes and backlogs."""

    relay: Line = ""
    """The relay to ask. Defaults to that of this host's region."""


class ShowRoute(msgspec.Struct, forbid_unknown_fields=True):
    """Get the route from a relay to a host."""

    host: Line
    """A host, or an agent (`name@host`)."""
    relay: Line = ""
    """The relay to ask. Defaults to that of this host's region."""


class RegionsReloaded(msgspec.Struct):
    """The configuration that a relay now uses."""

    region: str
    links: list[str]
    """The neighbouring regions."""


METHODS: Methods = {
    "regions": (ShowRegions, Regions),
    "regions_route": (ShowRoute, RegionRoute),
    "regions_reload": (Empty, RegionsReloaded),
}
