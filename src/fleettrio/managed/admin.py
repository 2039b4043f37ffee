"""Change the logins and queues of the running managed broker.

Changes go over Erlang distribution on loopback, so the broker needs no administrator login and no management plugin.
The broker stores them in its own database. All calls block, and raise `FleetTrioError` if the broker is not running.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from fleettrio.config.paths import Paths
from fleettrio.core.model.topology import Permissions, permissions_of
from fleettrio.errors import BrokerUnavailable
from fleettrio.ids import HostId
from fleettrio.managed.definitions import password_hash, permission_definitions, user_definitions
from fleettrio.managed.installation import BrokerNodeError
from fleettrio.managed.node import binary
from fleettrio.managed.running import live_processes, read_record
from fleettrio.managed.settings import VHOST, BrokerFiles, Settings, files_of

__all__ = ("ManagedBroker", "find_broker", "password_hash")

_LIMIT_S = 60.0
_ACTOR = '<<"fleettrio">>'
_USERS = "rabbit_auth_backend_internal"


class ManagedBroker:
    """The managed broker of one home."""

    def __init__(self, files: BrokerFiles, settings: Settings) -> None:
        self._files = files
        self._settings = settings

    @property
    def public_uri(self) -> str:
        """The URI for other hosts, without a login."""
        return self._settings.uri(self._settings.certificate_names[0])

    @property
    def is_advertised(self) -> bool:
        return bool(self._settings.advertise)

    @property
    def ca_file(self) -> Path:
        return self._files.ca_file

    def set_login(self, user: str, password_hash: str, rights: Permissions) -> None:
        """Create or replace a login. Its open connections stay open."""
        create = _import(user_definitions({user: password_hash}))
        self._execute(f"set the login {user}", f"{create}, {_grant(user, rights)}")

    def set_permissions(self, user: str, rights: Permissions) -> None:
        """Replace the permissions of a login, if it exists."""
        self._execute(f"set the permissions of {user}", _if_exists(user, _grant(user, rights)))

    def remove_login(self, user: str) -> None:
        """Delete a login, if it exists, and close its connections."""
        delete = _if_exists(user, f"ok = {_USERS}:delete_user({binary(user)}, {_ACTOR})")
        close = f'rabbit_networking:close_all_user_connections({binary(user)}, "the login was removed")'
        self._execute(f"remove the login {user}", f"{delete}, {close}")

    def remove_queues(self, host: HostId) -> None:
        """Delete the queues of `host`, with their messages."""
        pattern = binary(permissions_of(host).configure)
        self._execute(
            f"remove the queues of {host}",
            f"[rabbit_amqqueue:delete(Q, false, false, {_ACTOR}) || Q <- rabbit_amqqueue:list({binary(VHOST)}),"
            f" re:run(element(4, amqqueue:get_name(Q)), {pattern}) =/= nomatch]",
        )

    def reload_certificate(self) -> None:
        """Present the certificate on disk to new connections. Open connections are not affected."""
        self._execute("load the renewed certificate", "ssl:clear_pem_cache()")

    def _execute(self, action: str, expressions: str) -> None:
        record = read_record(self._files)
        if record is None or not record.is_ready or record.processes[-1] not in live_processes(self._files, record):
            raise BrokerUnavailable(f"cannot {action}: the managed broker is not running", hint="fleettrio up")
        # The depth limit keeps arguments, such as a password hash, out of the error.
        failure = '{error, lists:flatten(io_lib:format("~0P", [Reason, 8]))}'
        try:
            record.node.evaluate(f"try {expressions}, ok catch _:Reason -> {failure} end.", limit_s=_LIMIT_S)
        except BrokerNodeError as error:
            raise BrokerNodeError(f"cannot {action} on the managed broker: {error}", hint=error.hint) from error


def find_broker(paths: Paths) -> ManagedBroker | None:
    """Return this home's managed broker, running or not, or None if it has none."""
    files = files_of(paths)
    settings = files.read_settings()
    return None if settings is None else ManagedBroker(files, settings)


def _import(definitions: dict[str, Any]) -> str:
    return f"ok = rabbit_definitions:import_raw({binary(msgspec.json.encode(definitions).decode())})"


def _grant(user: str, rights: Permissions) -> str:
    grant = _import(permission_definitions(VHOST, {user: rights}))
    if rights.topic_exchange:
        return grant
    return f"{grant}, {_USERS}:clear_topic_permissions({binary(user)}, {binary(VHOST)}, {_ACTOR})"


def _if_exists(user: str, expressions: str) -> str:
    return f"case {_USERS}:lookup_user({binary(user)}) of {{ok, _}} -> {expressions}; {{error, not_found}} -> ok end"
