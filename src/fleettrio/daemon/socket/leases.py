"""Track and acknowledge the messages returned to an MCP client, so that the model need not manage cursors.

1. Concurrent calls use separate core sessions, and consecutive calls reuse one. One call's cursor therefore never
   covers messages offered to another call that was cancelled.
2. An agent's next call acknowledges the messages returned by its earlier, completed calls. So does a hook that reports
   a tool result or a completed turn, because the model may make no further call.
3. A call that was cancelled, or whose response was not sent, acknowledges nothing. Its session is closed, and its
   messages are requeued and marked as possible redeliveries.
"""

import contextlib
import dataclasses
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable

import trio

from fleettrio.daemon.socket.service import Connection

_CLOSE_TIMEOUT_S = 2.0


@dataclasses.dataclass(eq=False, slots=True)
class Lease:
    """A core session that serves one call at a time."""

    gid: str
    connection: Connection
    cursor: int = 0
    """The highest cursor that was offered and is not yet acknowledged."""
    calls: int = 0
    """The number of calls served."""
    dropped: bool = False


class Leases:
    """The leases of one client. The callbacks report acknowledgements and closed sessions to the core."""

    def __init__(
        self,
        connection: Connection,
        confirm: Callable[[Lease, int], Awaitable[None]],
        on_close: Callable[[Connection], Awaitable[None]],
    ) -> None:
        self._connection = connection
        self._confirm = confirm
        self._on_close = on_close
        self._free: list[Lease] = []

    async def take(self, gid: str, upto: int | None = None) -> Lease:
        """Acknowledge the earlier results of `gid`, up to the cursor `upto` if given, and return a free lease.

        Cancellation does not undo acknowledgements that were already made.
        """
        mine = [lease for lease in self._free if lease.gid == gid]
        await self.confirm(gid, upto)
        lease = next((one for one in mine if one in self._free), None)
        if lease is None:
            lease = Lease(gid, dataclasses.replace(self._connection, session=uuid.uuid4().hex))
        else:
            self._free.remove(lease)
        lease.calls += 1
        return lease

    async def confirm(self, gid: str, upto: int | None = None) -> None:
        """Acknowledge the messages that the finished calls of `gid` returned."""
        for one in [lease for lease in self._free if lease.gid == gid]:
            if cursor := one.cursor if upto is None else min(upto, one.cursor):
                one.cursor = 0 if cursor == one.cursor else one.cursor
                await self._confirm(one, cursor)

    async def drop(self, lease: Lease, call: int) -> None:
        """Close a lease because call number `call` was cancelled or its response was discarded.

        Do nothing if a later call has reused the lease, since that call is now responsible for its messages. Closing is
        shielded from cancellation for a bounded time.
        """
        if lease.calls != call or lease.dropped:
            return
        lease.dropped = True
        if lease in self._free:
            self._free.remove(lease)
        with trio.CancelScope(shield=True, deadline=trio.current_time() + _CLOSE_TIMEOUT_S):
            await self._on_close(lease.connection)

    @contextlib.asynccontextmanager
    async def session(self, gid: str, upto: int | None = None) -> AsyncIterator[Lease]:
        """Hold a lease for the duration of a call. Drop it if the call raises, and otherwise free it for reuse."""
        lease = await self.take(gid, upto)
        try:
            yield lease
        except BaseException:
            await self.drop(lease, lease.calls)
            raise
        if not lease.dropped:
            self._free.append(lease)

    async def close(self) -> None:
        """Requeue all unacknowledged messages after the client has disconnected."""
        for lease in list(self._free):
            await self.drop(lease, lease.calls)
