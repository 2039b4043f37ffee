"""Map the structs of `core.model.rows` to tables, with one column per field under the same name.

Tuples and structs are stored as JSON.
"""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import enum
import json
import typing
from collections.abc import Callable, Sequence
from itertools import compress
from operator import itemgetter
from typing import Any

import msgspec

from fleettrio.core.model.rows import (
    Claim,
    Entity,
    Erasure,
    InboxRow,
    JournalRow,
    Peer,
    PeerEntity,
    ScheduledJob,
    SentRow,
    SpawnRow,
)


class StoredMessage(msgspec.Struct, frozen=True, gc=False):
    """A message exactly as it was received: signed header, signature, Merkle proof and body."""

    header: bytes
    sig: bytes
    proof: bytes
    body: bytes


def _decoder(kind: object) -> Callable[[Any], object] | None:
    if kind is bool:
        return bool
    if isinstance(kind, type) and issubclass(kind, enum.Enum):
        return kind
    if typing.get_origin(kind) is tuple:
        return lambda text: tuple(json.loads(text))
    return (lambda text: msgspec.convert(json.loads(text), kind)) if _is_json(kind) else None


def _is_json(kind: object) -> bool:
    is_struct = any(isinstance(one, msgspec.StructMeta) for one in typing.get_args(kind))
    return is_struct or typing.get_origin(kind) is tuple


class Table[R: msgspec.Struct]:
    """Column list and codec of one table."""

    def __init__(self, name: str, row: type[R]) -> None:
        self.name = name
        self.fields = row.__struct_fields__
        self.columns = ", ".join(f'"{field}"' for field in self.fields)
        self._row = row
        hints = typing.get_type_hints(row)
        decoders = ((index, _decoder(hints[field])) for index, field in enumerate(self.fields))
        self._decoders = tuple((index, decoder) for index, decoder in decoders if decoder is not None)
        self._json = tuple(index for index, field in enumerate(self.fields) if _is_json(hints[field]))

    def replace_sql(self) -> str:
        """Return the SQL that inserts a row, replacing any row with the same key."""
        marks = ", ".join("?" * len(self.fields))
        return f"INSERT OR REPLACE INTO {self.name}({self.columns}) VALUES ({marks})"

    def values(self, row: R) -> tuple[object, ...]:
        """Encode `row` as parameters in the order of `columns`."""
        values = msgspec.structs.astuple(row)
        if not self._json:
            return values
        changed = list(values)
        for index in self._json:
            changed[index] = json.dumps(msgspec.to_builtins(changed[index]))
        return tuple(changed)

    def row(self, values: Sequence[Any]) -> R:
        """Decode `values`, given in the order of `columns`."""
        decoded = list(values)
        for index, decode in self._decoders:
            decoded[index] = decode(decoded[index])
        return self._row(**dict(zip(self.fields, decoded, strict=True)))


class MessageTable[R: msgspec.Struct](Table[R]):
    """A table keyed by message id and gid, with an extra `steps` column for history (`store.journal`).

    `mutable` lists the fields that can change while the leaf hash stays the same. The fields in `kept_if_empty` keep
    their stored value when the new value is empty.
    """

    def __init__(self, name: str, row: type[R], mutable: Sequence[str], kept_if_empty: Sequence[str] = ()) -> None:
        super().__init__(name, row)
        self.mutable_of = itemgetter(*map(self.fields.index, mutable))
        """Selects the mutable fields from a row's tuple, which is faster than reading each attribute."""
        insert = f"INSERT INTO {name}({self.columns}, steps) {{}} ON CONFLICT(msg_id, gid) DO "
        replaced = ", ".join(
            f'"{field}" = iif(length(excluded."{field}"), excluded."{field}", "{field}")'
            if field in kept_if_empty
            else f'"{field}" = excluded."{field}"'
            for field in self.fields
            if field not in ("msg_id", "gid")
        )
        is_repeat = "substr(steps, -length(excluded.steps)) = excluded.steps"
        self.upsert = f"{insert} UPDATE SET {replaced}, steps = iif({is_repeat}, steps, steps || excluded.steps)"
        """Inserts or overwrites full rows (`store.inserts`), and appends history lines unless they repeat the last."""
        self.insert_if_missing = f"{insert} NOTHING"
        self.move = f"UPDATE {name} SET gid = ?2 WHERE msg_id IN (SELECT value FROM json_each(?1))"
        self._mutable = tuple(mutable)
        self._kept_if_empty = tuple(kept_if_empty)
        self._update_cache: dict[tuple[tuple[bool, ...], bool], str] = {}

    def merge(self, row: R, newer: R) -> R:
        """Return the row that results from writing `newer` over `row`."""
        if not self._kept_if_empty:
            return newer
        kept = {field: getattr(row, field) for field in self._kept_if_empty if not getattr(newer, field)}
        return msgspec.structs.replace(newer, **kept) if kept else newer

    def update_sql(self, mask: tuple[bool, ...], is_set: bool = False) -> str:
        """Return the SQL that updates the mutable fields selected by `mask`, leaving unrelated indexes untouched.

        Further parameters are the history lines, the gid, and the message id or, with `is_set`, a JSON list of ids.
        """
        if not (sql := self._update_cache.get((mask, is_set))):
            changes = "".join(f'"{field}" = ?, ' for field in compress(self._mutable, mask))
            ids = "IN (SELECT value FROM json_each(?))" if is_set else "= ?"
            sql = f"UPDATE {self.name} SET {changes}steps = steps || ? WHERE gid = ? AND msg_id {ids}"
            self._update_cache[mask, is_set] = sql
        return sql


LEDGER = MessageTable(
    "ledger",
    InboxRow,
    mutable=(
        *("state", "reason", "detail", "via", "at", "repeat", "notified", "held", "stale"),
        *("answer", "turn_id", "pending", "waits_for", "progress", "files", "disconnects", "leads"),
    ),
)
OUTBOX = MessageTable(
    "outbox",
    SentRow,
    mutable=(
        "state",
        "reason",
        "detail",
        "via",
        "said_by",
        "at",
        "answered_by",
        "recalling",
        "answer",
        "owes",
        "stale",
        "files_sent",
        "has_other_copy",
        "waits_for",
        "progress",
        "handoffs",
    ),
    kept_if_empty=("leaf", "header", "sig", "proof", "wire_leaf"),
)
ENTITY = Table("entity", Entity)
CLAIM = Table("claim", Claim)
ERASURE = Table("erasure", Erasure)
JOB = Table("due", ScheduledJob)
PEER = Table("peer", Peer)
PEER_ENTITY = Table("peer_entity", PeerEntity)
SPAWN = Table("spawn", SpawnRow)
JOURNAL = Table("journal", JournalRow)
BUS = Table("bus", StoredMessage)
