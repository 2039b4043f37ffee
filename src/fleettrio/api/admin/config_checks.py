"""Validate settings against the files that they depend on: certificates, passwords and the fleet file."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

import msgspec

from fleettrio.broker.login import addresses, tls_context, uri_problems
from fleettrio.config.broker import BrokerSection
from fleettrio.config.regions import RegionsSection
from fleettrio.errors import ConfigError
from fleettrio.wire.fleet import Fleet

__all__ = ("connection_problems", "link_problems", "problems_of", "relay_trust_problems")

_BROKER_KEY = re.compile(r"^broker(?=\.)|(?<=set )broker(?=\.allow_plaintext)")


def connection_problems(section: BrokerSection, name: str) -> list[str]:
    """List what keeps the section `name` from connecting: its URIs, password file and CA file, with the remedies."""
    settings = section.settings()
    if settings is None:
        return []
    problems = uri_problems(settings)
    # The password file is checked even if a URI is invalid.
    login = msgspec.structs.replace(settings, uris=("amqps://broker",)) if problems else settings
    problems += [*problems_of(lambda: addresses(login)), *problems_of(lambda: tls_context(settings.ca_file))]
    return [_BROKER_KEY.sub(name, problem) for problem in problems]


def link_problems(regions: RegionsSection) -> Iterator[str]:
    """Yield the errors that would keep a link from connecting."""
    for index, link in enumerate(regions.link):
        yield from connection_problems(link, f"regions.link[{index}]")


def problems_of(check: Callable[[], object]) -> list[str]:
    """Run `check` and return the problems of its `ConfigError`, each with the remedy."""
    try:
        check()
    except ConfigError as error:
        return [f"{problem}; {error.hint}" if error.hint else problem for problem in error.problems]
    return []


def relay_trust_problems(regions: RegionsSection, host: str, fleet: Fleet | None) -> Iterator[str]:
    """Yield an error for each of the relay `host` and its neighbours that `fleet` does not allow to relay."""
    if fleet is None:
        yield "regions: a relay must be in a fleet; run `fleettrio init`, then `fleettrio host import FILE`"
        return
    neighbours = {f"regions.link[{index}].relay": link.relay for index, link in enumerate(regions.link)}
    for key, relay in {"regions": host, **neighbours}.items():
        grants = ",".join(sorted(fleet.grants(relay) | {"reply", "report"}))
        fix = f"run `fleettrio host add LINE --grants {grants}` on the owner's host, and import the new fleet file"
        if relay == host and key in neighbours:
            yield f"{key}: {relay!r} is this host; name the relay at the other end"
        elif relay not in fleet.hosts:
            yield f"{key}: host {relay!r} is not in the fleet file; correct the name, or {fix}"
        elif "report" not in fleet.grants(relay):
            yield f"{key}: host {relay!r} lacks the `report` grant, which a relay needs; {fix}"
