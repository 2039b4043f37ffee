"""The `[regions]` section, which makes a daemon the relay of its region."""

from __future__ import annotations

from typing import Annotated

import msgspec

from fleettrio.config.broker import BrokerSection

__all__ = ("LinkSection", "RegionsSection")


class LinkSection(BrokerSection, frozen=True):
    """`[[regions.link]]`: a link to a neighbouring region. Both relays list it, and one of them gives `uris`."""

    region: str = ""
    """The name of the neighbouring region."""
    relay: str = ""
    """The host that is that region's relay."""
    connections: Annotated[int, msgspec.Meta(ge=1, le=8)] = 1
    """The number of parallel data connections. Only for the side that gives `uris`."""


class RegionsSection(msgspec.Struct, frozen=True):
    """`[regions]`: makes this host the relay between its broker and those of other regions."""

    name: str = ""
    """The name of this host's region."""
    parent: str = ""
    """The region above this one in the tree. Regions without a parent link to each other."""
    cost_aware: bool = False
    """Advertise the links' round-trip times, and choose the fastest route instead of following the tree."""
    ttl: Annotated[int, msgspec.Meta(ge=1, le=16)] = 8
    """The maximum number of links that a message from this region may cross."""
    probe_s: Annotated[float, msgspec.Meta(ge=0.1, le=30)] = 5.0
    """The interval between probes on each link, in seconds."""
    link: tuple[LinkSection, ...] = ()
    """The links to neighbouring regions."""
