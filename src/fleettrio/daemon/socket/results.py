"""Wait for the core's result of a client request."""

import functools
from collections.abc import Collection, Iterable

import trio

from fleettrio.core.model.requests import CallTimedOut
from fleettrio.core.model.rows import SentRow
from fleettrio.core.notify.failures import FailuresReturned
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.service import Connection


async def result_within(executor: Executor, call: int, connection: Connection, wait_scope: trio.CancelScope) -> object:
    """Wait for a call's result, or return None if `wait_scope` expires or is cancelled first.

    A result decided just before the timeout is still returned. The core has recorded it as given to this client, so it
    must not be lost. Raises `CallFailed` if the call failed. If cancelled, the core forgets the call.
    """
    timed_out = functools.partial(executor.handle, CallTimedOut(call, connection.session))
    async with abandon_on_cancel(executor, (call,), connection):
        return await executor.calls.result(call, wait_scope, timed_out)


async def mark_returned(rows: Iterable[SentRow], executor: Executor) -> None:
    """Count the failures in a response as reported. Call this for rows that are newer than the core's result."""
    if failed := executor.gateway.components.failures.unreported_among(rows):
        await executor.handle(FailuresReturned(failed))


class abandon_on_cancel:  # noqa: N801 - used like a function; a class is faster than a generator on this hot path
    """A context manager that, if its body is cancelled, tells the core to end the calls still in `calls`.

    Wrap both the wait for a result and the preparation of the response.
    """

    def __init__(self, executor: Executor, calls: Collection[int], connection: Connection) -> None:
        self._executor = executor
        self._calls = calls
        self._session = connection.session

    async def __aenter__(self) -> None:
        pass

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        if isinstance(error, trio.Cancelled):
            await self._executor.end_calls(self._calls, self._session)
