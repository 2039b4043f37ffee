"""Match the core's results to the local tasks that are waiting for them.

Each call has a number. The request event carries it to the core, which returns it in `Resolve` or `Fail`. A call is
resolved once.
"""

import contextlib
import itertools
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Protocol

import msgspec
import trio

from fleettrio.core.model.actions import Fail
from fleettrio.core.model.events import Event
from fleettrio.core.model.requests import CallEnded, Request
from fleettrio.errors import FleetTrioError

_ANY: Any = object

NEW_CALL = -1
"""The call of an event until `Requester.request` numbers it."""


class CallFailed(FleetTrioError):
    """The core failed a local call. The exit code, reason and hints are passed on to the client."""

    def __init__(self, fail: Fail) -> None:
        super().__init__(fail.message, hint=fail.hint)
        self.exit_code = fail.code
        self.reason = fail.reason
        self.tool_hint = fail.tool_hint


class CallGroup:
    """A set of calls whose results are awaited together."""

    __slots__ = ("_calls", "_changed", "_results", "open")

    def __init__(self, calls: dict[int, CallGroup]) -> None:
        self._calls = calls
        self._results: list[tuple[int, object]] = []
        self._changed = trio.Event()
        self.open: set[int] = set()
        """Calls whose results have not been collected yet."""

    def add(self, number: int) -> int:
        self._calls[number] = self
        self.open.add(number)
        return number

    def resolve(self, number: int, result: object) -> None:
        self._results.append((number, result))
        self._changed.set()

    async def next_results(self) -> list[tuple[int, object]]:
        """Wait for at least one result and return all that are ready, including any `Fail`.

        Return an empty list once every result has been collected. Cancellation loses no results.
        """
        while self.open and not self._results:
            self._changed = trio.Event()
            await self._changed.wait()
        taken, self._results = self._results, []
        for number, _ in taken:
            self.drop(number)
        return taken

    def drop(self, number: int) -> None:
        """Forget a call and discard its result if one arrives later."""
        self.open.discard(number)
        self._calls.pop(number, None)


class PendingCalls:
    """The registry of local calls that are waiting for the core."""

    def __init__(self) -> None:
        self._numbers = itertools.count(1)
        self._waiting: dict[int, CallGroup] = {}

    def new(self, group: CallGroup | None = None) -> int:
        """Register a call and return its number. Await it with `result`, or through `group` if given."""
        return (group or self.group()).add(next(self._numbers))

    def group(self) -> CallGroup:
        return CallGroup(self._waiting)

    def resolve(self, number: int, result: object) -> None:
        if group := self._waiting.get(number):
            group.resolve(number, result)

    async def result(
        self,
        number: int,
        wait_scope: trio.CancelScope | None = None,
        timed_out: Callable[[], Awaitable[None]] | None = None,
    ) -> object:
        """Wait for a call's result, raising `CallFailed` if it failed.

        If `wait_scope` is cancelled first, `timed_out` asks the core to end the call. If the task is cancelled, the
        call is forgotten and a later result is discarded.
        """
        group, results = self._waiting[number], list[tuple[int, object]]()
        try:
            with wait_scope or contextlib.nullcontext():
                results = await group.next_results()
            if not results and timed_out is not None:
                await timed_out()
            (_, result), *_ = results or await group.next_results()
        finally:
            group.drop(number)
        if isinstance(result, Fail):
            raise CallFailed(result)
        return result


class Requester(Protocol):
    """Makes requests to the core. The executor and the realms supply `calls` and `handle`."""

    calls: PendingCalls

    async def handle(self, *events: Event) -> None: ...

    async def request[R](
        self, event: Request, result_type: type[R] = _ANY, *, session: str = "", limit_s: float | None = None
    ) -> R:
        """Pass `event`, whose call is `NEW_CALL`, to the core and return its result.

        Raises `CallFailed`, or `trio.TooSlowError` if there is no result `limit_s` after the commit. Given a client's
        `session`, the core also forgets a call that times out or is cancelled.
        """
        call = self.calls.new()
        await self.handle(msgspec.structs.replace(event, call=call))
        with contextlib.nullcontext() if limit_s is None else trio.fail_after(limit_s):
            try:
                result = await self.calls.result(call)
            except trio.Cancelled:
                if session:
                    await self.end_calls((call,), session)
                raise
        assert isinstance(result, result_type)
        return result

    async def end_calls(self, calls: Iterable[int], session: str) -> None:
        """Tell the core that a client no longer awaits these calls, even if this task is cancelled."""
        with trio.CancelScope(shield=True, deadline=trio.current_time() + 5):
            await self.handle(*(CallEnded(call, session, gone=False) for call in calls))
