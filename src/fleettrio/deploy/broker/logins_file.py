"""The copy of the managed broker's logins from which a node without a database is rebuilt.

The file is in RabbitMQ's definitions format. It holds what hosts cannot create again by themselves: users with their
password hashes, permissions, virtual hosts, policies, exchanges and shared queues. While a database exists, that is
the authority, and the file follows it. A second file has the hosts' own queues, so that a rebuilt node accepts messages
for hosts that have not reconnected yet.
"""

import base64
import shutil
import tempfile
from pathlib import Path
from typing import Any

import msgspec

from fleettrio.deploy.broker.definitions import Definitions
from fleettrio.deploy.broker.installation import BrokerNodeError
from fleettrio.deploy.broker.node import Node
from fleettrio.deploy.broker.settings import BrokerFiles
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import read_private, write_private

_SIZE_LIMIT = 64 * 1024 * 1024
_SHARED_PREFIX = "fleet."
_MNESIA_LIMIT_S = 120.0
_MNESIA_SCRIPT = """
ok = mnesia:start(),
ok = mnesia:wait_for_tables([rabbit_vhost, rabbit_user, rabbit_user_permission, rabbit_topic_permission], 60000),
Rows = fun(Table) -> ets:tab2list(Table) end,
Print = fun(Kind, Fields) -> io:format("row ~s~s~n", [Kind, [[",", base64:encode(F)] || F <- Fields]]) end,
[Print(vhosts, [element(2, V)]) || V <- Rows(rabbit_vhost)],
[Print(users, [element(2, U), base64:encode(element(3, U)), atom_to_binary(element(5, U)),
    iolist_to_binary(lists:join(",", [atom_to_binary(T) || T <- element(4, U)]))]) || U <- Rows(rabbit_user)],
[Print(permissions, [U, V, C, W, R]) || {_, {_, U, V}, {_, C, W, R}} <- Rows(rabbit_user_permission)],
[Print(topic_permissions, [U, V, X, W, R]) || {_, {_, {_, U, V}, X}, {_, _, W, R}} <- Rows(rabbit_topic_permission)],
halt().
"""
_MNESIA_FIELDS = {
    "vhosts": ("name",),
    "users": ("name", "password_hash", "hashing_algorithm", "tags"),
    "permissions": ("user", "vhost", "configure", "write", "read"),
    "topic_permissions": ("user", "vhost", "exchange", "write", "read"),
}


def read_logins(files: BrokerFiles) -> Definitions:
    """Return the saved definitions, which are empty if there is no file. May raise `ConfigError`."""
    hint = "restore it from a backup; or delete it, run `fleettrio up` and invite every host again"
    return _read(files.logins_file, hint)


def read_queues(files: BrokerFiles) -> Definitions:
    """Return the definitions of the hosts' queues, which are empty if there is no file. May raise `ConfigError`."""
    return _read(files.queues_file, "")


def write_logins(files: BrokerFiles, exported: dict[str, Any]) -> None:
    """Save the relevant parts of a node's exported definitions."""
    kept = {kind: exported.get(kind, []) for kind in ("users", "permissions", "topic_permissions", "policies")}
    kept["vhosts"] = [{"name": row["name"]} for row in exported["vhosts"]]  # their metadata differs between versions
    kept["exchanges"] = [row for row in exported.get("exchanges", ()) if not row["name"].startswith("amq.")]
    durable = {(row["vhost"], row["name"]) for row in exported.get("queues", ()) if row["durable"]}
    of_hosts = {}
    for kind, key in (("queues", "name"), ("bindings", "destination")):
        rows = [row for row in exported.get(kind, ()) if (row["vhost"], row[key]) in durable]
        kept[kind] = [row for row in rows if row[key].startswith(_SHARED_PREFIX)]
        of_hosts[kind] = [row for row in rows if not row[key].startswith(_SHARED_PREFIX)]
    _write(files.logins_file, kept)
    _write(files.queues_file, of_hosts)


def _read(file: Path, hint: str) -> Definitions:
    data = read_private(file, _SIZE_LIMIT)
    try:
        return {} if data is None else msgspec.json.decode(data, type=Definitions)
    except msgspec.DecodeError as error:
        raise ConfigError([f"{file} is damaged: {error}"], hint=hint) from None


def _write(file: Path, definitions: Definitions) -> None:
    encode = msgspec.json.Encoder(order="sorted").encode
    data = encode({kind: sorted(rows, key=encode) for kind, rows in definitions.items()})
    if data != read_private(file, _SIZE_LIMIT):
        write_private(file, data, replace=True)


def read_mnesia(files: BrokerFiles, node: Node) -> Definitions:
    """Read the logins from a copy of a stopped node's Mnesia database, which needs Erlang but not RabbitMQ.

    Raise `BrokerNodeError` if it has none. RabbitMQ keeps them elsewhere if it uses Khepri, the default since 4.2.
    """
    database = files.data_folder / node.name
    found: Definitions = {kind: [] for kind in _MNESIA_FIELDS}
    if (database / "rabbit_user.DCD").exists():
        with tempfile.TemporaryDirectory(prefix="mnesia-", dir=files.folder) as copy:  # Mnesia writes when it starts
            for file in database.iterdir():
                if file.suffix in (".DAT", ".DCD", ".DCL", ".LOG"):
                    shutil.copy(file, copy)
            options = ("-mnesia", "dir", f'"{Path(copy).name}"')
            output = node.run_erlang(_MNESIA_SCRIPT, *options, limit_s=_MNESIA_LIMIT_S)
        for line in output.splitlines():
            if line.startswith("row "):
                kind, *fields = line.removeprefix("row ").split(",")
                values = (base64.b64decode(field).decode() for field in fields)
                found[kind].append(dict(zip(_MNESIA_FIELDS[kind], values, strict=True)))
    if not found["users"]:
        raise BrokerNodeError(f"{database} has no Mnesia table of logins")
    return found
