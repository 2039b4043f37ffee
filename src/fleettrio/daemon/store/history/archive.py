"""Search the history and keep its index up to date, without delaying deliveries.

Both use a read connection and a thread of their own. The writer only inserts finished blocks. Indexing waits while the
host is busy, and while so few messages lack an index that reading them is quick.
"""

import sqlite3
from collections.abc import Awaitable, Callable, Collection
from functools import partial

import trio

from fleettrio.daemon.store.errors import damaged
from fleettrio.daemon.store.history import index, search
from fleettrio.daemon.store.reader import Reader
from fleettrio.daemon.store.statements import Transaction
from fleettrio.daemon.store.writer import Writer
from fleettrio.ids import Gid, WallMs, short_id

MIN_MISSING = 16
"""The number of blocks without an index at which indexing starts."""
CHECK_EVERY = 1024
"""The number of store actions after which those blocks are counted again."""
BUSY_ACTIONS, BUSY_S = 1000, 1.0
"""The host is busy while it submits more store actions than this within this time."""


class Archive:
    """A store's history. `flush` commits its deferred writes. Every coroutine can raise `StoreError`."""

    def __init__(self, reader: Reader, writer: Writer, flush: Callable[[], Awaitable[None]]) -> None:
        self._reader = reader
        self._writer = writer
        self._flush = flush
        self._actions = 0
        """Store actions since the last check of the index or of the load."""
        self._changed = trio.Event()

    async def search(self, wanted: search.Filter, limit: int) -> search.Page:
        """Return the newest matching messages. Those that are not indexed yet are found too."""
        await self._flush()
        page = await self._reader.read(partial(search.search, wanted=wanted, limit=limit))
        if page.damaged:
            self._writer.health.on_error(damaged(f"message {short_id(page.damaged[0])} is damaged in the store"))
        return page

    async def read[T](self, query: Callable[[sqlite3.Connection], T], *, flush: bool = False) -> T:
        """Run a query that may scan many rows. Without `flush`, deferred writes may be missing."""
        if flush:
            await self._flush()
        return await self._reader.read(query)

    async def former_agents(self, name: str, host: str, *, is_local: bool) -> list[Gid]:
        """Return the removed agents that had this name. `is_local` says whether `host` is this one."""
        return await self._reader.read(partial(search.former_agents, name=name, host=host, is_local=is_local))

    async def former_names(self, gids: Collection[Gid]) -> dict[Gid, str]:
        """Return the last name of each removed agent among `gids`."""
        return await self._reader.read(partial(search.former_names, gids=gids)) if gids else {}

    def note_changes(self, actions: int = CHECK_EVERY) -> None:
        """Count submitted store actions."""
        self._actions += actions
        if self._actions >= CHECK_EVERY:
            self._changed.set()

    async def wait_for_changes(self) -> None:
        """Wait until the index may need an update and the host is not busy."""
        await self._changed.wait()
        await self._wait_while_busy()
        await self._writer.submit(Transaction((), WallMs(0))).done()  # the changes may not be committed yet

    async def update_index(self, min_missing: int = MIN_MISSING) -> None:
        """Index the blocks that lack an index, newest first, if there are at least `min_missing`."""
        self._changed = trio.Event()
        missing = await self._reader.read(index.missing_blocks)
        for number in missing if len(missing) >= min_missing else ():
            await self._wait_while_busy()
            block = await self._reader.read(partial(index.build_block, number=number))
            await self._writer.submit(partial(index.write_block, block=block)).done()

    async def _wait_while_busy(self) -> None:
        while self._actions > BUSY_ACTIONS:
            self._actions = 0
            await trio.sleep(BUSY_S)
