"""Change the logins and queues of the running managed broker.

Changes go over Erlang distribution on loopback, so the broker needs no administrator login and no management plugin.
The broker stores them in its own database, and each change of a login is copied to the logins file. All calls block,
and raise `FleetTrioError` if the broker is not running.
"""

import secrets
from pathlib import Path
from typing import Any

import msgspec

from fleettrio._util.locks import take_lock
from fleettrio.config.paths import Paths
from fleettrio.core.model.topology import Permissions, fleet_file_queues, permissions_of
from fleettrio.deploy.broker.definitions import permission_definitions, user_definitions
from fleettrio.deploy.broker.installation import BrokerNodeError
from fleettrio.deploy.broker.logins_file import read_logins, read_queues, write_logins
from fleettrio.deploy.broker.node import Node, binary
from fleettrio.deploy.broker.running import live_processes, read_record
from fleettrio.deploy.broker.settings import VHOST, BrokerFiles, Settings, files_of
from fleettrio.errors import BrokerUnavailable
from fleettrio.identity.private_files import write_private
from fleettrio.ids import HostId

_LIMIT_S = 60.0
_FETCH_POLLS, _FETCH_POLL_MS = 150, 20
_ACTOR = '<<"fleettrio">>'
_USERS = "rabbit_auth_backend_internal"


class ManagedBroker:
    """The managed broker of one home."""

    def __init__(self, files: BrokerFiles, settings: Settings, node: Node | None = None) -> None:
        """The supervisor passes `node` to administer it before it is recorded as ready."""
        self._files = files
        self._settings = settings
        self._node = node

    @property
    def folder(self) -> Path:
        return self._files.folder

    @property
    def own_login(self) -> str:
        return self._settings.user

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

    def list_logins(self) -> dict[str, Permissions]:
        """Return the permissions of each login in the fleet's virtual host."""
        vhost = binary(VHOST)
        tables = (
            f"[[lists:keydelete(tags, 1, U) || U <- {_USERS}:list_users()], {_USERS}:list_vhost_permissions({vhost}),"
            f" {_USERS}:list_vhost_topic_permissions({vhost})]"
        )
        maps = f"[[maps:from_list(Row) || Row <- Table] || Table <- {tables}]"
        users, plain, topics = self._query("list the logins", maps)
        rights = {row["user"]: (row["configure"], row["write"], row["read"]) for row in plain}
        topic = {row["user"]: (row["exchange"], row["write"], row["read"]) for row in topics}
        names = (row["user"] for row in users)
        return {name: Permissions(*rights.get(name, ("", "", "")), *topic.get(name, ())) for name in names}

    def set_login(self, user: str, password_hash: str, rights: Permissions) -> None:
        """Create or replace a login, and close the connections that used its earlier password."""
        create = _import(user_definitions({user: password_hash}))
        close = _disconnect(user, "the password was replaced")
        self._execute(f"set the login {user}", f"{create}, {_grant(user, rights)}, {close}")
        self.save_logins()

    def set_permissions(self, user: str, rights: Permissions, *, disconnect: bool = False) -> None:
        """Replace the permissions of a login, if it exists, and optionally close its connections."""
        close = _disconnect(user, "the permissions have changed") if disconnect else "ok"
        self._execute(f"set the permissions of {user}", _if_exists(user, f"{_grant(user, rights)}, {close}"))
        self.save_logins()

    def remove_logins(self, *users: str) -> None:
        """Delete those of the logins that exist, and close their connections."""
        deletes = (_if_exists(user, f"ok = {_USERS}:delete_user({binary(user)}, {_ACTOR})") for user in users)
        closes = (_disconnect(user, "the login was removed") for user in users)
        self._execute(f"remove the login of {', '.join(users)}", ", ".join((*deletes, *closes)))
        self.save_logins()

    def save_logins(self) -> None:
        """Update the logins file, which picks up changes that were made with RabbitMQ's own tools."""
        try:
            lock = take_lock(self._files.logins_file, wait_s=_LIMIT_S)  # an older export must not be written last
        except OSError as error:
            raise BrokerNodeError(f"cannot lock {self._files.logins_file}: {error.strerror}") from error
        with lock:
            write_logins(self._files, self._query("export the logins", "rabbit_definitions:all_definitions()"))

    def restore_policies(self) -> None:
        """Import the saved policies."""
        self._import_file("restore the policies", {"policies": read_logins(self._files).get("policies", [])})

    def restore_queues(self) -> None:
        """Create the hosts' saved queues and bindings."""
        self._import_file("restore the queues", read_queues(self._files))

    def enable_feature_flags(self) -> None:
        """Enable the stable feature flags, without which a later RabbitMQ refuses the database."""
        flags = "maps:keys(rabbit_feature_flags:list(disabled, stable))"
        self._execute("enable the feature flags", f"[ok = rabbit_feature_flags:enable(Flag) || Flag <- {flags}]")

    def wait_for_fetch(self, *hosts: HostId) -> None:
        """Wait up to three seconds until those of `hosts` that are connected have installed their fleet files."""
        pairs = ", ".join(f"{{{binary(host)}, {binary(fleet_file_queues(host, '')[0][0].name)}}}" for host in hosts)
        behind = (
            f"[U || {{U, Name}} <- [{pairs}], rabbit_connection_tracking:list_of_user(U) =/= [],"
            f" {{ok, Q}} <- [rabbit_amqqueue:lookup(rabbit_misc:r({binary(VHOST)}, queue, Name))],"
            " rabbit_amqqueue:info(Q, [messages]) =/= [{messages, 0}]]"
        )
        poll = f"fun(_) -> {behind} =:= [] orelse timer:sleep({_FETCH_POLL_MS}) =/= ok end"
        self._execute("wait for revoked hosts", f"lists:any({poll}, lists:seq(1, {_FETCH_POLLS}))")

    def remove_queues(self, host: HostId) -> None:
        """Delete the queues of `host`, with their messages."""
        pattern = binary(permissions_of(host).configure)
        self._execute(
            f"remove the queues of {host}",
            f"[rabbit_amqqueue:delete(Q, false, false, {_ACTOR}) || Q <- rabbit_amqqueue:list({binary(VHOST)}),"
            f" re:run(element(4, amqqueue:get_name(Q)), {pattern}) =/= nomatch]",
        )
        self.save_logins()

    def reload_certificate(self) -> None:
        """Present the certificate on disk to new connections. Open connections are not affected."""
        self._execute("load the renewed certificate", "ssl:clear_pem_cache()")

    def _import_file(self, action: str, definitions: dict[str, Any]) -> None:
        if not any(definitions.values()):
            return
        file = self.folder / f"import-{secrets.token_hex(6)}.json"  # too large for an expression
        write_private(file, msgspec.json.encode(definitions), replace=True)
        try:
            self._execute(action, f'ok = rabbit_definitions:import_raw(element(2, file:read_file("{file.name}")))')
        finally:
            file.unlink()

    def _query(self, action: str, expression: str) -> Any:
        # The result goes through a file, because the two programs that evaluate it print terms differently.
        file = self.folder / f"query-{secrets.token_hex(6)}.json"
        try:
            self._execute(action, f'ok = file:write_file("{file.name}", rabbit_json:encode({expression}))')
            return msgspec.json.decode(file.read_bytes())
        except (OSError, msgspec.DecodeError) as error:  # the node has stopped meanwhile
            raise BrokerNodeError(f"cannot {action} on the managed broker: {error}") from error
        finally:
            file.unlink(missing_ok=True)

    def _execute(self, action: str, expressions: str) -> None:
        node = self._node or self._running_node(action)
        # The depth limit keeps arguments, such as a password hash, out of the error.
        failure = '{error, lists:flatten(io_lib:format("~0P", [Reason, 8]))}'
        try:
            output = node.evaluate(f"try {expressions}, ok catch _:Reason -> {failure} end.", limit_s=_LIMIT_S)
            if "{error" in output:  # `erl_call` reports any value as a success
                raise BrokerNodeError(output, hint=f"see {self.folder / 'broker.log'}")
        except BrokerNodeError as error:
            raise BrokerNodeError(f"cannot {action} on the managed broker: {error}", hint=error.hint) from error

    def _running_node(self, action: str) -> Node:
        record = read_record(self._files)
        if record is None or not record.is_ready or record.processes[-1] not in live_processes(self._files, record):
            raise BrokerUnavailable(f"cannot {action}: the managed broker is not running", hint="fleettrio up")
        return record.node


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


def _disconnect(user: str, reason: str) -> str:
    # RabbitMQ gives up on the remaining connections if one ends by itself meanwhile, so the call is repeated.
    close = f'catch rabbit_networking:close_all_user_connections({binary(user)}, "{reason}")'
    return f"true = lists:any(fun(_) -> ({close}) =:= ok end, lists:seq(1, 100))"


def _if_exists(user: str, expressions: str) -> str:
    return f"case {_USERS}:lookup_user({binary(user)}) of {{ok, _}} -> {expressions}; {{error, not_found}} -> ok end"
