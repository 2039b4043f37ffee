"""The user's own broker: check the login, run two hosts on it, and remove everything that they created.

The virtual host may be that of a live fleet, so each run has names of its own (`isolation`). The password stays in this
process and in a private file of the run's scratch folder.
"""

import pathlib
import re
import secrets
from typing import Self

import msgspec
import tomlkit
import trio

from fleettrio.bench.isolation import record, recorded
from fleettrio.bench.patches import patched
from fleettrio.config.broker import BrokerSettings
from fleettrio.config.uris import parse_uri
from fleettrio.core.model.topology import Binding, Exchange, Permissions, Queue, for_lavinmq
from fleettrio.daemon.broker.amqp import open_adapter, open_topology_channel
from fleettrio.daemon.broker.connection import Refused
from fleettrio.daemon.broker.declare import ACCESS_REFUSED, NOT_FOUND, TopologyChannel
from fleettrio.daemon.broker.login import addresses
from fleettrio.errors import (
    BrokerUnavailable,
    ConfigError,
    FleetTrioError,
    LoginRefused,
    PermissionRefused,
    SessionLost,
    TopologyMissing,
    VirtualHostRefused,
)
from fleettrio.identity.private_files import write_private
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.stopping import run_until_stopped, signals_ignored

_STEM = "fleettrio-bench"
PATTERN = rf"^{_STEM}\."
"""Matches the name of every exchange and queue of a run."""


class RightsMissing(FleetTrioError):
    """The login may not create or use the benchmark's exchanges and queues."""

    def __init__(self, user: str) -> None:
        older = for_lavinmq(Permissions(PATTERN, PATTERN, PATTERN)).read
        super().__init__(
            f"the broker user {user} may not create and use the benchmark's exchanges and queues",
            hint=f"use an administrator's login, or a new one whose configure, write and read permissions are "
            f"'{PATTERN}' (on LavinMQ before 2.12, read is '{older}')",
        )


class UserBroker:
    """A context manager that checks the login on entry. On exit, it stops the hosts and removes the run's names."""

    def __init__(self, settings: BrokerSettings, folder: pathlib.Path) -> None:
        """Use the single URI in `settings`, and keep the run's files in the private `folder`."""
        (address,) = addresses(settings)
        password_file = folder / "broker.password"
        write_private(password_file, f"{address.password}\n".encode(), replace=True)
        uri = parse_uri(settings.uris[0]).without_login
        self._settings = msgspec.structs.replace(
            settings, uris=(uri,), user=address.user, password_file=str(password_file)
        )
        self._folder = folder
        self._prefix = f"{_STEM}.{secrets.token_hex(6)}."
        self._record = str(folder / "declared")
        self._fleets: list[Fleet] = []

    def __enter__(self) -> Self:
        record(self._record, (), ())
        try:
            run_until_stopped(self._check_login)
        except BaseException:
            self._clean_up()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._clean_up()

    def fleet(self, *names: str, more: str) -> Fleet:
        """Return a fleet that has not started. `more` is TOML for its hosts' configuration."""
        section = {key: getattr(self._settings, key) for key in ("user", "password_file", "ca_file", "allow_plaintext")}
        arguments = (self._prefix, self._settings.uris[0], self._record)
        env = patched(self._folder, f"from fleettrio.bench.isolation import isolate\nisolate{arguments!r}")
        fleet = Fleet(None, *names, fleet_id="bench", more=tomlkit.dumps({"broker": section}) + more, env=env)
        fleet.logins = dict.fromkeys(names, (self._settings.user, ""))  # so that it waits until the hosts meet
        self._fleets.append(fleet)
        return fleet

    async def _check_login(self) -> None:
        """Create an exchange and a queue as a daemon does, which takes all the permissions that it needs."""
        exchange = Exchange(f"{self._prefix}probe", "direct")
        queue = Queue(exchange.name, {"x-queue-type": "classic", "x-dead-letter-exchange": exchange.name})
        async with open_adapter():
            try:
                async with open_topology_channel(self._settings) as setup:
                    record(self._record, [exchange], [queue])
                    hidden = await setup.declare([exchange], [queue], [Binding(queue.name, exchange.name, "probe")])
            except PermissionRefused, TopologyMissing:
                raise RightsMissing(self._settings.user) from None
            except SessionLost as error:
                raise BrokerUnavailable(str(error), hint=_hint_for(error)) from None
        if hidden:
            raise RightsMissing(self._settings.user)

    def _clean_up(self) -> None:
        with signals_ignored():
            for fleet in self._fleets:  # a signal may have cut its own clean-up short, and a daemon would declare again
                fleet.close()
            if resources := recorded(self._record):
                problem = trio.run(self._remove, resources)
                if problem:
                    text = f"cannot remove the benchmark's exchanges and queues from the broker: {problem}"
                    raise BrokerUnavailable(text, hint=f"delete those whose names begin with {self._prefix}")

    async def _remove(self, resources: list[tuple[str, str]]) -> str:
        """Delete the resources. Return why some may be left, or an empty string."""
        async with open_adapter():
            try:
                async with open_topology_channel(self._settings) as setup:
                    refusals = [await self._delete(setup, kind, name) for kind, name in resources]
            except (SessionLost, ConfigError) as error:
                return str(error)
        return next(filter(None, refusals), "")

    async def _delete(self, setup: TopologyChannel, kind: str, name: str) -> str:
        """Delete an exchange or a queue. Return the broker's refusal if it may still exist."""
        channel = await setup.open()
        try:
            await channel.call(f"{kind} {name}", f"{kind}_delete", **{kind: name})
        except Refused as refused:
            is_refused_probe = refused.code == ACCESS_REFUSED and not self._fleets  # creating it took the same right
            if refused.code != NOT_FOUND and not is_refused_probe:
                return str(refused)
        return ""


def _hint_for(error: SessionLost) -> str:
    """Reword the remedy for a failed connection, which names settings of the configuration file."""
    if isinstance(error, LoginRefused) and not isinstance(error, VirtualHostRefused):
        return "check the user in --broker, and its password"
    return re.sub(r"(broker\.)?ca_file", "--ca-file", error.hint).replace("`uris`", "--broker")
