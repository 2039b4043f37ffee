"""Run queries on a separate read-only connection, so that reads and writes never block each other.

Queries are short and bounded, and run one at a time in a worker thread. A query sees every transaction whose ticket
completed before the query began.
"""

import sqlite3
from collections.abc import Callable

import trio

from fleettrio.daemon.store.errors import STATEMENT_ERRORS, store_error
from fleettrio.errors import StoreError


class Reader:
    """Owns the read-only connection until `close` is called."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._limiter = trio.CapacityLimiter(1)
        self._closed = False

    async def read[T](self, query: Callable[[sqlite3.Connection], T]) -> T:
        """Run `query` in a worker thread. Raise `StoreError` on failure. A running query is not cancellable."""
        return await trio.to_thread.run_sync(self._run, query, limiter=self._limiter)

    def _run[T](self, query: Callable[[sqlite3.Connection], T]) -> T:
        if self._closed:
            raise StoreError("the store is closed", reason="closed")
        try:
            return query(self._connection)
        except STATEMENT_ERRORS as error:
            raise store_error(error, "reading the store") from error

    async def close(self) -> None:
        """Close the connection after the running query, even if cancelled. Queries take well under a second."""
        with trio.move_on_after(5) as scope:
            scope.shield = True
            await trio.to_thread.run_sync(self._close, limiter=self._limiter)

    def _close(self) -> None:
        self._closed = True
        self._connection.close()
