"""The `[regions]` section, which makes a daemon the relay of its region."""

from collections.abc import Iterator, Mapping
from typing import Annotated, Any

import msgspec

from fleettrio.config.broker import BrokerSection, broker_problems
from fleettrio.config.decoding import decode_section
from fleettrio.config.uris import parse_uri
from fleettrio.wire.gids import NAME_RULE, is_name

_MAX_LINKS = 63
"""One for each other region in a fleet of the maximum size."""


class LinkSection(BrokerSection, frozen=True):
    """`[[regions.link]]`: a link to a neighbouring region. Both relays list it, and one of them gives `uris`.

    That side connects to the neighbour's broker. The other side gives only `region` and `relay`. `queue_type` is not
    allowed, because a link has no durable queues.
    """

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


def read_regions(table: Mapping[str, Any] | None, broker: BrokerSection, problems: list[str]) -> RegionsSection:
    """Decode `[regions]`, and append an error to `problems` for each mistake that the file alone reveals."""
    if table is None:
        return RegionsSection()
    keys, found = dict(table), []
    entries = keys.pop("link", [])
    if not isinstance(entries, list) or not all(isinstance(entry, dict) for entry in entries):
        found.append("regions.link: must be a list of tables; start each link with [[regions.link]]")
        entries = []
    section = decode_section(RegionsSection, "regions", keys, found)
    links = tuple(decode_section(LinkSection, f"regions.link[{i}]", entry, found) for i, entry in enumerate(entries))
    section = msgspec.structs.replace(section, link=links)
    # A key that failed to decode would also be reported as missing.
    problems.extend(found or _section_problems(section, broker))
    return section


def _section_problems(section: RegionsSection, broker: BrokerSection) -> Iterator[str]:
    yield from _name_problems("regions.name", section.name, "the name of this host's region")
    if not broker.uris:
        yield "regions: a relay needs its own region's broker; add a [broker] section"
    if section.parent and section.parent == section.name:
        yield "regions.parent: a region cannot be its own parent; name another region, or remove the key"
    elif section.parent and all(link.region != section.parent for link in section.link):
        yield f"regions.parent: unknown region {section.parent!r}; correct it, or add a [[regions.link]] to it"
    if len(section.link) > _MAX_LINKS:
        yield f"regions.link: a relay can have at most {_MAX_LINKS} links; remove some"
        return
    brokers = dict.fromkeys(_endpoints(broker), "[broker]")
    for index, link in enumerate(section.link):
        key = f"regions.link[{index}]"
        yield from _neighbour_problems(key, link, section.name, section.link[:index])
        yield from _connection_problems(key, link)
        for other in sorted({brokers.setdefault(endpoint, key) for endpoint in _endpoints(link)} - {key}):
            yield f"{key}.uris: names the same broker and virtual host as {other}; give those of region {link.region!r}"


def _neighbour_problems(key: str, link: LinkSection, own: str, earlier: tuple[LinkSection, ...]) -> Iterator[str]:
    yield from _name_problems(f"{key}.region", link.region, "the name of the neighbouring region")
    yield from _name_problems(f"{key}.relay", link.relay, "the host id of that region's relay")
    if link.region and link.region == own:
        yield f"{key}.region: {own!r} is this relay's own region; name the region at the other end"
    elif link.region and any(other.region == link.region for other in earlier):
        yield f"{key}.region: duplicate link to {link.region!r}; keep one, and list any alternative addresses in `uris`"
    elif link.relay and any(other.relay == link.relay for other in earlier):
        yield f"{key}.relay: {link.relay!r} is already the relay of another region; name the relay of {link.region!r}"


def _connection_problems(key: str, link: LinkSection) -> Iterator[str]:
    passive = LinkSection(region=link.region, relay=link.relay)
    given = [name for name in link.__struct_fields__ if getattr(link, name) != getattr(passive, name)]
    if "queue_type" in given:
        yield f"{key}.queue_type: a link has no durable queues; set it in [broker] instead"
    elif given and not link.uris:
        yield f"{key}.uris: missing; add it, or remove {', '.join(given)} if the other relay connects to this broker"
    elif invalid := broker_problems(link, key, given=False):
        yield from invalid
    elif not link.password_file and not all(parse_uri(uri).password for uri in link.uris):
        yield (
            f"{key}.password_file: missing login; set `user` and `password_file` to a login on the broker of"
            f" {link.region!r} (`fleettrio broker permissions HOST --link` prints its permissions)"
        )


def _name_problems(key: str, name: str, meaning: str) -> Iterator[str]:
    if not name:
        yield f"{key}: missing; set it to {meaning}"
    elif not is_name(name):
        yield f"{key}: {name!r} is not a valid name ({NAME_RULE})"


def _endpoints(section: BrokerSection) -> list[tuple[str, int, str]]:
    """Return the host, port and virtual host of each URI, or nothing if the section is invalid."""
    if broker_problems(section, "", given=False):
        return []
    return [(uri.host, uri.port, uri.vhost) for uri in map(parse_uri, section.uris)]
