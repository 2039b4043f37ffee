"""The search index: for each block of 128 positions, its distinct words and the messages that contain them.

A block is one row of the `search` table. It has a line for each word: the word, a space, and one byte for each message
(128 plus its offset in the block). A search looks for substrings in these lines, so it needs no word boundaries, and
finds words of any length in any script. FTS5 is missing from some SQLite builds, and its trigram index cannot find
words of one or two characters. Participants and traces are indexed in the same way, as *tags*.

Invariants:
1. The index only narrows a search. Each candidate is checked, and a block that has no row is read in full.
2. The newest block, which can still grow, is never indexed.
3. Deleting a body deletes its block in the same transaction (the trigger `bus_deleted`), so no word outlives its text.
4. The index is derived data. Anything that may renumber the `bus` table or change a gid empties it.
"""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import sqlite3
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from fleettrio.daemon.store.history.texts import read_texts
from fleettrio.daemon.store.queries import ERASED_BODY
from fleettrio.daemon.store.schema import BLOCK

MAX_INDEXED_BYTES = 65_536
"""A longer body is tagged `LONG` and read by every search. This bounds the size of a block."""
LONG, MOVING = b"long", b"moving"
LAST_POSITION = 2**63 - 1
_TAG_CHARS = 8
_FIRST_BYTE = 128
"""The bytes of a line's messages ascend from here. No search word matches them: in UTF-8, a lead byte is followed by a
lower one."""

_BLOCK_BEFORE = f"(SELECT rowid / {BLOCK} FROM bus WHERE rowid < {{}} ORDER BY rowid DESC LIMIT 1)"
BLOCKS_BEFORE = (
    f"WITH RECURSIVE used(number) AS (SELECT {_BLOCK_BEFORE.format('?1')}"
    f" UNION ALL SELECT {_BLOCK_BEFORE.format(f'number * {BLOCK}')} FROM used WHERE number > 0)"
    " SELECT number, {} FROM used LEFT JOIN search ON block = number WHERE number IS NOT NULL"
)
"""Selects the blocks that have a position below the parameter, newest first. `{}` stands for further columns."""
_CONTENTS = (
    f"SELECT group_concat(rowid || msg_id || gid || (body = x'{ERASED_BODY.hex()}'))"
    f" FROM bus WHERE rowid >= ?1 * {BLOCK} AND rowid < (?1 + 1) * {BLOCK}"
)
_WRITE = (
    f"INSERT OR REPLACE INTO search(block, newest, tags, words) SELECT ?1, ?2, ?3, ?4 WHERE ({_CONTENTS}) = ?5"
    f" AND ?1 < (SELECT max(rowid) FROM bus) / {BLOCK}"
)


class Block(NamedTuple):
    """A block that is ready to be written."""

    number: int
    newest: int
    """The latest creation time of its messages."""
    tags: bytes
    words: bytes
    contents: str | None
    """Identifies the rows from which it was built."""


class Terms(NamedTuple):
    """The conditions that the index can check."""

    tags: Sequence[Collection[bytes]]
    """A message must have one tag from each of these."""
    words: Sequence[bytes]
    """A message must contain all of these, which are folded."""


def tag(identifier: str) -> bytes:
    """Return the tag of a gid or a trace id."""
    return identifier[-_TAG_CHARS:].encode()


def positions_of(number: int) -> range:
    """Return all positions in a block, used or not."""
    return range(number * BLOCK, (number + 1) * BLOCK)


def missing_blocks(connection: sqlite3.Connection) -> list[int]:
    """Return the blocks that can be indexed but are not, newest first."""
    blocks = connection.execute(BLOCKS_BEFORE.format("block"), (LAST_POSITION,)).fetchall()
    return [number for number, indexed in blocks[1:] if indexed is None]


def build_block(connection: sqlite3.Connection, number: int) -> Block:
    """Index a block without writing anything."""
    (contents,) = connection.execute(_CONTENTS, (number,)).fetchone()
    texts = read_texts(connection, positions_of(number))
    tags, words = defaultdict[bytes, bytearray](bytearray), defaultdict[bytes, bytearray](bytearray)
    for text in reversed(texts):
        byte, is_long = _FIRST_BYTE + text.position % BLOCK, len(text.body) > MAX_INDEXED_BYTES
        for each in set(map(tag, (text.sender, text.trace_id, *text.recipients.split()))):
            tags[each].append(byte)
        if text.may_move:
            tags[MOVING].append(byte)
        if is_long:
            tags[LONG].append(byte)
        for word in () if is_long else set(text.folded().split()):
            words[word].append(byte)
    return Block(number, max((text.ts for text in texts), default=0), _encode(tags), _encode(words), contents)


def _encode(lines: Mapping[bytes, bytearray]) -> bytes:
    return b"".join([word + b" " + messages + b"\n" for word, messages in lines.items()])


def write_block(connection: sqlite3.Connection, block: Block) -> None:
    """Store a block, unless its rows have changed since it was built."""
    connection.execute(_WRITE, block)


def positions_with(number: int, tags: bytes, words: bytes, terms: Terms) -> list[int]:
    """Return the positions in a block whose messages may meet `terms`."""
    found = set(range(_FIRST_BYTE, _FIRST_BYTE + BLOCK))
    for choices in terms.tags:
        found.intersection_update(b"".join([_messages(tags, each) for each in choices]))
    long = _messages(tags, LONG)
    for word in terms.words:
        if found:
            found.intersection_update(long + _messages(words, word))
    return [number * BLOCK + byte - _FIRST_BYTE for byte in found]


def _messages(lines: bytes, needle: bytes) -> bytearray:
    """Return the message bytes of the lines that contain `needle`."""
    found, end = bytearray(), 0
    while (at := lines.find(needle, end)) >= 0:
        start = lines.index(b" ", at)
        end = lines.index(b"\n", start)
        found += lines[start + 1 : end]
    return found
