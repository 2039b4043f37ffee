"""Insert many wide rows with few bound parameters.

Binding costs more than the insert itself, and most columns have the same value throughout a batch. Such a value is
bound once for a chunk of rows.
"""

import functools
import sqlite3
from collections.abc import Sequence
from itertools import chain, compress, count

CHUNK = 16
"""Rows per statement. A fixed number keeps the statements few enough for the connection's cache."""


def insert_many(connection: sqlite3.Connection, template: str, rows: Sequence[tuple[object, ...]]) -> None:
    """Run the INSERT statement `template` for `rows`, in order. `{}` stands for its VALUES clause."""
    chunked = len(rows) - len(rows) % CHUNK
    if chunked:
        columns = [*zip(*rows, strict=True)]
        varies = tuple(column.count(column[0]) < len(column) for column in columns)
        shared = [column[0] for column, is_varying in zip(columns, varies, strict=True) if not is_varying]
        own = [*zip(*compress(columns, varies), strict=True)]
        chunks = [(*shared, *chain.from_iterable(own[start : start + CHUNK])) for start in range(0, chunked, CHUNK)]
        connection.executemany(_chunk_sql(template, varies), chunks)
    if chunked < len(rows):
        connection.executemany(_row_sql(template, len(rows[0])), rows[chunked:])


@functools.cache
def _row_sql(template: str, width: int) -> str:
    return template.format(f"VALUES ({', '.join('?' * width)})")


@functools.lru_cache(maxsize=64)
def _chunk_sql(template: str, varies: tuple[bool, ...]) -> str:
    own = count(1)
    selected = ", ".join(f"column{next(own)}" if is_varying else "?" for is_varying in varies)
    values = ", ".join([f"({', '.join('?' * sum(varies))})"] * CHUNK)
    # Without a WHERE clause, SQLite would read a following ON CONFLICT as the condition of a join.
    return template.format(f"SELECT {selected} FROM (VALUES {values}) WHERE true")  # noqa: S608
