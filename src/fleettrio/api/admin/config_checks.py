"""Validate settings against the files that they depend on: certificates, passwords and the fleet file."""

from __future__ import annotations

import re
from collections.abc import Iterator

from fleettrio.broker.login import addresses, tls_context, uri_problems
from fleettrio.config.broker import BrokerSection
from fleettrio.config.regions import RegionsSection
from fleettrio.errors import ConfigError, LoginRefused
from fleettrio.wire.fleet import Fleet

__all__ = ("connection_problems", "link_problems", "relay_trust_problems")

_BROKER_KEY = re.compile(r"\bbroker(?=\.(uris|ca_file|password_file|allow_plaintext)\b)")


def connection_problems(section: BrokerSection, name: str) -> list[str]:
    """List what the daemon would reject in the section `name`: remote plaintext, URI options or an invalid CA file."""
    settings = section.settings()
    if settings is None:
        return []
    problems = uri_problems(settings)
    try:
        tls_context(settings.ca_file)
    except ConfigError as error:
        problems += error.problems
    return [_BROKER_KEY.sub(name, problem) for problem in problems]


def link_problems(regions: RegionsSection) -> Iterator[str]:
    """Yield the errors that would keep a link from connecting."""
    for index, link in enumerate(regions.link):
        key, settings = f"regions.link[{index}]", link.settings()
        yield from connection_problems(link, key)
        try:
            if settings and not uri_problems(settings):
                addresses(settings)
        except (ConfigError, LoginRefused) as error:
            fix = error.hint or "write the password to it, with mode 0600"
            yield f"{key}.password_file: {str(error).removeprefix('broker.password_file: ')}; {fix}"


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
