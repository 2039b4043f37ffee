"""Move a store's local rows to the host's current fleet id and host id.

A gid derives from both ids, so every local gid changes when a standalone host joins or founds a fleet.

Invariants:
1. The store records the ids that its rows use. It changes them in the same transaction as the rows.
2. Headers, signatures and leaves never change. A sent message's body may not be stored, and receipts and idempotency
   keys compare the old leaves. Delivery reads a message's sender and recipient from its row.
3. Release 0.1.0 did not migrate, so an entity may exist under both gids. The two are merged, and where both have a row
   with the same key, that of the current gid is kept.
4. A removed agent has no salt any more, so it keeps its old gid in the history.
"""

# ruff: noqa: S608  (SQL is built from this module's constants; values are always bound)

import json
import sqlite3
from collections.abc import Iterable
from typing import Any

import msgspec

from fleettrio.core.control import pause
from fleettrio.core.control.claims import split_key
from fleettrio.core.notify.failures import ENDINGS_PREFIX, REPORTED_PREFIX
from fleettrio.core.outbound.pool import TASK
from fleettrio.core.outbound.scheduler import REMIND, SEND
from fleettrio.core.outbound.stored_send import load_request
from fleettrio.daemon.store import former_gids
from fleettrio.daemon.store.former_gids import FormerGids
from fleettrio.daemon.store.rollback import read_setting, write_setting
from fleettrio.daemon.store.schema import clear_index
from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import FleetId, Gid, HostId
from fleettrio.wire.gids import GATEWAY_SALT, HUMAN_SALT, derive_gid, is_gid
from fleettrio.wire.plain import dump_plain

SETTING = "host-ids"
INBOXES_SETTING = "former-inboxes"
"""The former gids that may still have a queue at the broker, separated by spaces."""

_KEYS = (
    ("entity", "gid"),
    ("bus", "gid"),
    ("ledger", "gid"),
    ("outbox", "gid"),
    ("idempotency", "sender"),
    ("spawn", "spawn_id"),
    ("spawn", "spawner"),
    ("due", "id"),  # a nudge's id is its agent's gid
)
"""The columns that hold a gid and are part of a primary key."""
_REFERENCES = {
    "ledger": ("sender", "from_host", '"to"'),
    "outbox": ("sender", "to_host", '"to"'),
    "spawn": ("host",),
    "due": ("sender",),
    "erasure": ("origin",),
    "claim": ("holder", "host"),
    "journal": ("gid", "peer"),
}
"""The other columns that hold a gid or a host id."""
_USED_GIDS = (
    "SELECT gid FROM entity UNION SELECT gid FROM ledger UNION SELECT sender FROM ledger"
    " UNION SELECT sender FROM outbox UNION SELECT sender FROM due UNION SELECT holder FROM claim"
)
_USED_HOSTS = "SELECT from_host FROM ledger UNION SELECT to_host FROM outbox UNION SELECT host FROM claim"
_IS_OLD = "IN (SELECT key FROM json_each(?1))"


class HostIds(msgspec.Struct, frozen=True):
    """The two ids from which a host's gids derive."""

    fleet: FleetId
    host: HostId

    def gid(self, salt: bytes) -> Gid:
        return derive_gid(self.fleet, self.host, salt)


class Rekeying(msgspec.Struct, frozen=True):
    """The changes that move a store to `ids`. There may be none except for recording `ids`."""

    ids: HostIds
    gids: dict[Gid, Gid]
    hosts: dict[HostId, HostId]
    merged: frozenset[Gid]
    """The old gids of entities that also exist under their new gid."""


def recorded_ids(connection: sqlite3.Connection) -> HostIds | None:
    """Return the ids that the store's rows use, or None if they were never recorded."""
    stored = read_setting(connection, SETTING)
    return msgspec.json.decode(stored, type=HostIds) if stored else None


def plan_rekeying(
    connection: sqlite3.Connection, ids: HostIds, solo: FleetId, likely_hosts: Iterable[HostId]
) -> Rekeying | None:
    """Return the changes that move the store to `ids`, or None if it is known to use them.

    A store of release 0.1.0 records no ids. Its old rows belong to the fleet `solo`, and to a host that the store
    mentions or that is in `likely_hosts`.
    """
    recorded = recorded_ids(connection)
    if recorded == ids:
        return None
    salts: dict[Gid, bytes] = dict(connection.execute("SELECT gid, salt FROM entity"))
    former = [recorded] if recorded else _find_former(connection, solo, {ids.host, *likely_hosts}, salts.values())
    own = {before.gid(salt): salt for before in former for salt in (GATEWAY_SALT, HUMAN_SALT)}
    gids = {old: new for old, salt in (own | salts).items() if (new := ids.gid(salt)) != old}
    hosts = {before.host: ids.host for before in former if before.host != ids.host}
    return Rekeying(ids, gids, hosts, frozenset(old for old, new in gids.items() if new in salts))


def _find_former(
    connection: sqlite3.Connection, solo: FleetId, hosts: set[HostId], salts: Iterable[bytes]
) -> list[HostIds]:
    """Return the ids in the fleet `solo` from which some stored gid derives."""
    used = {gid for (gid,) in connection.execute(_USED_GIDS)}
    candidates = (HostIds(solo, host) for host in hosts.union(host for (host,) in connection.execute(_USED_HOSTS)))
    known = (GATEWAY_SALT, HUMAN_SALT, *salts)
    return [ids for ids in candidates if any(ids.gid(salt) in used for salt in known)]


def rekey(connection: sqlite3.Connection, plan: Rekeying) -> None:
    """Apply `plan` within the caller's transaction."""
    if plan.gids:
        names = _Names([*plan.gids.items(), *plan.hosts.items()])
        _rekey_columns(connection, names)
        clear_index(connection)
        _rekey_jobs(connection, names)
        _rekey_settings(connection, names)
        former = FormerGids.decode(read_setting(connection, former_gids.SETTING)).extended(plan.gids)
        write_setting(connection, former_gids.SETTING, former.encode())
        write_setting(connection, INBOXES_SETTING, " ".join(gid for gid in former if former.current(gid) != gid))
    write_setting(connection, SETTING, msgspec.json.encode(plan.ids).decode())


class _Names(dict[str, str]):
    """Maps old gids and host ids to new ones, and any other value to itself. A gid is never a valid host id."""

    def __missing__(self, name: str) -> str:
        return name

    def address(self, address: str) -> str:
        """Translate a gid or `name@host`."""
        name, at, host = address.partition("@")
        return f"{name}@{self[host]}" if at else self[address] if is_gid(address) else address

    def claim(self, claim: str) -> str:
        """Translate the arbiter in `host:key`."""
        arbiter, key = split_key(claim)
        return f"{self[arbiter]}:{key}" if arbiter else claim


def _rekey_columns(connection: sqlite3.Connection, names: _Names) -> None:
    connection.create_function("renamed", 1, names.__getitem__)
    connection.create_function("renamed_claim", 1, names.claim)
    old = (json.dumps(names),)
    for table, column in _KEYS:
        connection.execute(f"UPDATE OR IGNORE {table} SET {column} = renamed({column}) WHERE {column} {_IS_OLD}", old)
        connection.execute(f"DELETE FROM {table} WHERE {column} {_IS_OLD}", old)
    for table, columns in _REFERENCES.items():
        changes = ", ".join(f"{column} = renamed({column})" for column in columns)
        condition = " OR ".join(f"{column} {_IS_OLD}" for column in columns)
        connection.execute(f"UPDATE {table} SET {changes} WHERE {condition}", old)
    connection.execute("UPDATE ledger SET claim = renamed_claim(claim) WHERE claim <> ''")


def _rekey_jobs(connection: sqlite3.Connection, names: _Names) -> None:
    jobs = connection.execute("SELECT id, request FROM due WHERE what IN (?, ?, ?)", (SEND, REMIND, TASK)).fetchall()
    for job_id, encoded in jobs:
        try:
            request = load_request(encoded)
        except MalformedEnvelope:
            continue  # the scheduler drops it
        _translate_request(request, names)
        connection.execute("UPDATE due SET request = ? WHERE id = ?", (dump_plain(request), job_id))


def _translate_request(request: dict[str, Any], names: _Names) -> None:
    """Translate the stored request of a scheduled send, a reminder or a pool task in place."""
    if "to" in request:
        request["to"] = [names.address(address) for address in request["to"]]
    if "keys" in request:
        request["keys"] = [[msg_id, names[gid]] for msg_id, gid in request["keys"]]
    if "claim" in request:
        request["claim"] = names.claim(request["claim"])
    for field in request.keys() & {"shared", "tried"}:
        request[field] = [names[gid] for gid in request[field]]
    if announced := request.get("worktree", {}).get("announced"):
        request["worktree"]["announced"] = {names[gid]: seen for gid, seen in announced.items()}


def _rekey_settings(connection: sqlite3.Connection, names: _Names) -> None:
    if stored := read_setting(connection, pause.SETTING):
        pauses = [[names[target], names.address(by), at] for target, by, at in json.loads(stored)]
        write_setting(connection, pause.SETTING, json.dumps(pauses))
    for old, new in names.items():
        for prefix in (REPORTED_PREFIX, ENDINGS_PREFIX):
            if (until := read_setting(connection, prefix + old)) is not None:
                later = max(int(until), int(read_setting(connection, prefix + new) or 0))
                write_setting(connection, prefix + new, later)
                connection.execute("DELETE FROM setting WHERE key = ?", (prefix + old,))
