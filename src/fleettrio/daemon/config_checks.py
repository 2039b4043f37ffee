"""Validate settings against the files that they depend on: certificates, passwords and the fleet file."""

import functools
import os
import re
from collections.abc import Callable, Iterator

import msgspec

from fleettrio._util.usertext import character_name, first_invisible
from fleettrio.config.broker import BrokerSection
from fleettrio.config.regions import RegionsSection
from fleettrio.config.settings import Config
from fleettrio.config.unexpanded import unexpanded_settings
from fleettrio.config.uris import AMBIGUITY, ENCODING_FIX, parse_uri
from fleettrio.daemon.broker.login import addresses, password_warning, tls_context, uri_problems
from fleettrio.errors import ConfigError
from fleettrio.identity.host import find_identity, load_fleet
from fleettrio.identity.keys import read_operator_token
from fleettrio.transports.harness import load_harness
from fleettrio.wire.fleet import Fleet

_BROKER_KEY = re.compile(r"^broker(?=\.)|(?<=set )broker(?=\.allow_plaintext)")


def connection_problems(section: BrokerSection, name: str) -> list[str]:
    """List what keeps the section `name` from connecting: its URIs, password file and CA file, with the remedies."""
    settings = section.settings()
    if settings is None:
        return []
    problems = uri_problems(settings)
    # The password file is checked even if a URI is invalid.
    login = msgspec.structs.replace(settings, uris=("amqps://broker",)) if problems else settings
    problems += [*_problems_of(lambda: addresses(login)), *_problems_of(lambda: tls_context(settings.ca_file))]
    return [_BROKER_KEY.sub(name, problem) for problem in problems]


def link_problems(regions: RegionsSection) -> Iterator[str]:
    """Yield the errors that would keep a link from connecting."""
    for index, link in enumerate(regions.link):
        yield from connection_problems(link, f"regions.link[{index}]")


def file_problems(config: Config) -> list[str]:
    """List the errors in the keys, the fleet files, the log file and the harness files that profiles name."""
    paths = config.paths
    checks: list[Callable[[], object]] = [lambda: find_identity(paths, config), lambda: read_operator_token(paths)]
    if config.log.file:
        checks.append(lambda: _check_log(config.log.file))
    if config.coordinator.uris:
        checks.append(lambda: load_fleet(paths.of_coordinator))
    checks += [functools.partial(load_harness, profile.harness) for profile in config.profiles if profile.harness]
    return list(dict.fromkeys(problem for check in checks for problem in _problems_of(check)))


def _check_log(file: str) -> None:
    existing = file if os.path.exists(file) else os.path.dirname(file) + "/."
    if os.path.isdir(file) or not os.access(existing, os.W_OK):
        raise ConfigError([f"log.file: {file} cannot be written"], hint="name a file in an existing, writable folder")


def setting_warnings(config: Config) -> Iterator[str]:
    """Yield a warning for each value that is valid, but probably not what was meant."""
    values = {"bridge.root": [config.bridge.root], "log.file": [config.log.file]}
    values["notify.command"] = [*config.notify.command[:1]]
    for profile in config.profiles:
        values[f"profile.{profile.name}.command"] = [*profile.sandbox, *profile.command[:1]]
        values |= {f"profile.{profile.name}.env.{name}": [value] for name, value in profile.env.items()}
    for name, section in config.broker_sections.items():
        values[f"{name}.user"] = [section.user]
        if (settings := section.settings()) and (warning := password_warning(settings)):
            yield f"{name}.password_file: {warning}"
        for index, uri in enumerate(section.uris):
            if parse_uri(uri).is_ambiguous:
                yield f"{name}.uris[{index}]: {AMBIGUITY}, and is read as the latter; {ENCODING_FIX}"
    yield from (f"{key}: {problem}; {fix}" for key, problem, fix in unexpanded_settings(config))
    for key, words in values.items():
        if invisible := first_invisible("".join(words)):
            yield f"{key}: contains {character_name(invisible)}"


def _problems_of(check: Callable[[], object]) -> list[str]:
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
        fix = f"run `fleettrio host grant {relay} reply report` on the owner's host, and import the new fleet file"
        if relay == host and key in neighbours:
            yield f"{key}: {relay!r} is this host; name the relay at the other end"
        elif relay not in fleet.hosts:
            yield f"{key}: host {relay!r} is not in the fleet file; correct the name, or add that host and {fix}"
        elif "report" not in fleet.grants(relay):
            yield f"{key}: host {relay!r} lacks the `report` grant, which a relay needs; {fix}"
