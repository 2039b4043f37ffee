"""Find the newest messages that match a filter."""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import contextlib
import json
import sqlite3
from collections.abc import Collection, Generator, Sequence
from typing import NamedTuple

import msgspec

from fleettrio.core.model.rows import InboxRow, Key, SentRow
from fleettrio.daemon.store import queries
from fleettrio.daemon.store.history import index
from fleettrio.daemon.store.history.conversations import ids_with_outcome, is_bulk
from fleettrio.daemon.store.history.texts import Text, read_texts
from fleettrio.daemon.store.schema import SENT_TEXT
from fleettrio.daemon.store.tables import OUTBOX
from fleettrio.ids import Gid, MsgId
from fleettrio.transports.text.matching import contains_all, fold, terms_of

MAX_PAGE_BYTES = 2 * 1024 * 1024
"""A page ends once its bodies have reached this size."""
MAX_BULK_MATCHES = 10

_BLOCKS = index.BLOCKS_BEFORE.format("tags, iif(?3, words, x'')") + " AND coalesce(newest >= ?2, true)"
_HAS_FILES = "EXISTS (SELECT 1 FROM {0} INDEXED BY {0}_files WHERE {0}.msg_id = bus.msg_id AND files <> x'')"
_BODIES = (
    f"SELECT rowid, body, {_HAS_FILES.format('ledger')} OR {_HAS_FILES.format('outbox')} FROM bus"
    " WHERE rowid >= ? AND rowid < ? AND typeof(body) = 'blob'"
)
# A broadcast is represented by its parent row, which has no host.
_SENT = f"SELECT {OUTBOX.columns} FROM outbox WHERE msg_id = ? AND sender = ? ORDER BY to_host <> '' LIMIT 1"
_REPLIES = (
    "SELECT re, sender FROM outbox WHERE (msg_id, gid) IN (SELECT msg_id, gid FROM outbox WHERE ts >= ?"
    " AND trace_id IN (SELECT value FROM json_each(?))) AND re IS NOT NULL AND state <> 'failed'"
)
_COPIES = "SELECT rowid FROM bus WHERE msg_id = ? AND +rowid >= ?"
_NAMED = "SELECT gid FROM former_agent WHERE name = ?1 AND (?2 IN (host, '') OR host = '' AND ?3)"
_NAMES = "SELECT gid, name FROM former_agent WHERE gid IN (SELECT value FROM json_each(?))"


class Filter(msgspec.Struct, frozen=True, kw_only=True):
    """The conditions of a search. A message must meet all that are set."""

    viewer: Gid | None = None
    """Only what this agent has sent or received."""
    agents: frozenset[Gid] = frozenset()
    """Only messages from or to one of these."""
    words: str = ""
    trace_id: str = ""
    since: int = 0
    before: int = 0
    """Only messages below this position."""
    after: int = 0
    """Only messages above this position."""
    outcome: str = ""
    host: str = ""
    """This host's name, which `outcome` needs."""
    bulk: frozenset[str] = frozenset()
    """The routes from which at most `MAX_BULK_MATCHES` messages are returned (`history.conversations`)."""


class Entry(NamedTuple):
    """A message, with the sender's row if the viewer may see it, and otherwise the recipient's."""

    row: InboxRow | SentRow
    body: bytes
    is_answered: bool = False
    """Whether this is a recipient's row, and the recipient has replied."""


class Page(NamedTuple):
    """The newest matches, oldest first."""

    entries: list[Entry]
    before: int
    """The `Filter.before` that selects the older matches, or 0 if there is none."""
    damaged: list[MsgId]
    """Matches that were left out because they no longer have their hash."""
    folded: bool = False
    """Whether matches on bulk routes were left out."""
    newest: int = 0
    """The position of the last entry."""


def search(connection: sqlite3.Connection, wanted: Filter, limit: int) -> Page:
    """Return up to `limit` messages from one snapshot. Of a message's copies, the newest that matches stands for it."""
    terms = terms_of(wanted.words)
    if wanted.words.strip() and not terms:  # it has only invisible characters
        return Page([], 0, [])
    words = sorted(set(b" ".join(terms).split()), key=len, reverse=True)  # long words are rare
    found: dict[tuple[MsgId, Gid], Entry] = {}
    size, before, newest, damaged = 0, 0, 0, []
    with_outcome = ids_with_outcome(connection, wanted.outcome, wanted.host) if wanted.outcome else None
    bulk_matches = 0
    with contextlib.closing(_candidates(connection, wanted, words)) as candidates:
        for text in candidates:
            key = text.msg_id, text.sender
            if key in found or not _is_match(text, wanted, terms):
                continue
            if with_outcome is not None and text.msg_id not in with_outcome:
                continue
            if wanted.bulk and _is_on_route(text, wanted.bulk):
                bulk_matches += 1
                if bulk_matches > MAX_BULK_MATCHES:
                    continue
            if any(_is_match(copy, wanted, terms) for copy in _copies_from(connection, text, wanted.before)):
                continue  # it was on an earlier page
            if len(found) == limit or size >= MAX_PAGE_BYTES:
                before = text.position + 1
                break
            if row := _intact_row(connection, text, wanted.viewer):
                found[key] = Entry(row, text.body)
                size, newest = size + len(text.body), newest or text.position
            else:
                damaged.append(text.msg_id)
    replied = _replied_to(connection, [entry.row for entry in found.values() if isinstance(entry.row, InboxRow)])
    entries = [entry._replace(is_answered=entry.row.key in replied) for entry in reversed(found.values())]
    return Page(entries, before, damaged, bulk_matches > MAX_BULK_MATCHES, newest)


def _is_on_route(text: Text, routes: Collection[str]) -> bool:
    if text.is_reply:
        return is_bulk(routes, text.recipients, text.sender)
    return any(is_bulk(routes, text.sender, gid) for gid in text.recipients.split())


def _replied_to(connection: sqlite3.Connection, rows: Sequence[InboxRow]) -> set[Key]:
    """Return the keys of those received messages that have a reply. The ledger records this only for push delivery."""
    if not rows:
        return set()
    earliest, traces = min(row.arrived_at for row in rows), json.dumps([row.trace_id for row in rows])
    return set(connection.execute(_REPLIES, (earliest, traces))) & {row.key for row in rows}


def _candidates(connection: sqlite3.Connection, wanted: Filter, words: Sequence[bytes]) -> Generator[Text]:
    """Yield the texts that may match, newest first. All reads share a transaction meanwhile."""
    tagged: list[Collection[bytes]] = [(index.tag(each),) for each in (wanted.trace_id, wanted.viewer) if each]
    tagged += [(*map(index.tag, wanted.agents), index.MOVING)] if wanted.agents else []
    terms, before = index.Terms(tagged, words), wanted.before or index.LAST_POSITION
    connection.execute("BEGIN")
    try:
        with contextlib.closing(connection.execute(_BLOCKS, (before, wanted.since, bool(words)))) as blocks:
            for number, tags, lines in blocks:
                if index.positions_of(number).stop <= wanted.after:
                    break
                if tags is None:
                    positions = _scan(connection, index.positions_of(number), words)
                else:
                    positions = index.positions_with(number, tags, lines, terms)
                if positions:
                    yield from read_texts(connection, (each for each in positions if wanted.after < each < before))
    finally:
        connection.rollback()


def _scan(connection: sqlite3.Connection, positions: range, words: Sequence[bytes]) -> Sequence[int]:
    """Return the positions that have files, or the first word in their body. Bodies are quicker to read than texts."""
    if not words:
        return positions
    bodies = connection.execute(_BODIES, (positions.start, positions.stop)).fetchall()
    return [position for position, body, has_files in bodies if has_files or words[0] in fold(body)]


def _is_match(text: Text, wanted: Filter, terms: Collection[bytes]) -> bool:
    return (
        wanted.viewer in (None, text.sender, text.gid)
        and text.ts >= wanted.since
        and wanted.trace_id in ("", text.trace_id)
        and not (wanted.agents and wanted.agents.isdisjoint((text.sender, *text.recipients.split())))
        and (not terms or contains_all(text.folded(), terms))
    )


def _copies_from(connection: sqlite3.Connection, text: Text, position: int) -> list[Text]:
    """Return the copies of a message at `position` or above. There are none for position 0."""
    later = [rowid for (rowid,) in connection.execute(_COPIES, (text.msg_id, position))] if position else []
    return [copy for copy in read_texts(connection, later) if copy.sender == text.sender] if later else []


def _intact_row(connection: sqlite3.Connection, text: Text, viewer: Gid | None) -> InboxRow | SentRow | None:
    """Return the row that describes a text to `viewer`, or None if the text does not have its hash.

    The sender's row is preferred, because only it has the reply and a pool task's final recipient.
    """
    values = connection.execute(_SENT, (text.msg_id, text.sender)).fetchone()
    sent = OUTBOX.row(values) if values and viewer in (None, text.sender) else None
    if text.gid == SENT_TEXT:
        return sent if sent and not queries.is_damaged(sent.header, text.body, sent.leaf) else None
    keys = [(text.msg_id, text.gid)]
    _, damaged = queries.messages(connection, keys)
    return None if damaged else sent or queries.received(connection, keys)[0]


def former_agents(connection: sqlite3.Connection, name: str, host: str, is_local: bool) -> list[Gid]:
    """Return the gids of the removed agents that had this name on `host`, or on any host if that is empty."""
    return [gid for (gid,) in connection.execute(_NAMED, (name, host, is_local))]


def former_names(connection: sqlite3.Connection, gids: Collection[Gid]) -> dict[Gid, str]:
    """Return the last name of each removed agent among `gids`."""
    return dict(connection.execute(_NAMES, (json.dumps([*gids]),)))
