"""One call of a tool: who makes it, what it may ask of the daemon, how it tells that it still waits."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import msgspec

from fleettrio.api.auth.callers import Caller
from fleettrio.api.server import jsonrpc
from fleettrio.api.server.leases import Lease
from fleettrio.api.server.service import Connection, Handler
from fleettrio.api.server.sessions import Sessions
from fleettrio.api.views.hints import in_tools
from fleettrio.config.decoding import complaint
from fleettrio.errors import FleetTrioError, ProtocolMisuse
from fleettrio.runtime.executor import Executor
from fleettrio.schema import METHODS
from fleettrio.transports.tools import Interface

__all__ = ("Call", "McpContext", "Refusal", "ToolResult")

PROGRESS_S = 5.0
"""So often a client that wants to know is told that the call still waits."""

Progress = Callable[[float, float | None, str | None], Awaitable[None]]
Checkpoint = Callable[[dict[str, Any], str], Awaitable[None]]
"""Takes the `fleet_poll` arguments that continue a wait after a daemon restart, and what to wait for."""


class McpContext(msgspec.Struct, frozen=True):
    """What every client's tools work with."""

    methods: Mapping[str, Handler]
    executor: Executor
    sessions: Sessions
    gone: Callable[[Connection], Awaitable[None]]
    """A session of the core ended without a word."""


class ToolResult(msgspec.Struct, frozen=True):
    """What a tool says: facts for programs, and the same as text."""

    facts: dict[str, Any]
    text: str
    is_error: bool = False


class Refusal(FleetTrioError):
    """A call that cannot be done: `reason` is one word, `hint` says what to do."""

    def __init__(self, reason: str, message: str, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.reason = reason

    def said(self, interface: Interface) -> ToolResult:
        error, hint = interface.qualify(str(self)), interface.qualify(self.hint)
        facts = {"error": error, "reason": self.reason, **({"hint": hint} if hint else {})}
        return ToolResult(facts, f"{error}\n{hint}" if hint else error, is_error=True)


class Call:
    """What a tool is run with. `ask` calls a method of the local socket as this caller."""

    def __init__(
        self,
        house: McpContext,
        caller: Caller,
        lease: Lease,
        interface: Interface,
        *,
        checkpoint: Checkpoint,
        until: str = "answer",
        cwd: str = "",
        progress: Progress | None = None,
    ) -> None:
        self.house = house
        self.caller = caller
        self.interface = interface
        self.checkpoint = checkpoint
        self.until = until
        """What `fleet_poll` with `re` waits for; `delivered` only when it continues such a wait."""
        self.cwd = cwd
        self._lease = lease
        self._progress = progress

    async def ask(self, method: str, /, **params: Any) -> Any:
        """The result of a method; raises `Refusal` for what it refuses, and for parameters out of their bounds.

        Cancelled, the request is given up as if its client had gone.
        """
        try:
            typed = msgspec.convert(params, METHODS[method][0], builtin_types=(bytes,))
            return await self.house.methods[method](typed, self.caller, self._lease.connection)
        except msgspec.ValidationError as problem:
            raise Refusal("usage", complaint(problem)) from None
        except ProtocolMisuse:
            raise
        except FleetTrioError as problem:
            body = jsonrpc.failure(problem)
            raise Refusal(body.data.reason, in_tools(body.message), in_tools(body.data.hint)) from None

    def offered(self, cursor: int) -> None:
        """The answer holds what has this cursor: the next call confirms it."""
        self._lease.cursor = max(self._lease.cursor, cursor)

    async def patiently(self, wait_s: float, look: Callable[[float], Awaitable[bool]]) -> None:
        """Call `look(limit_s)` until it is true, for `wait_s` in all; a client that wants to know hears of it."""
        step, spent = PROGRESS_S if self._progress else wait_s, 0.0
        while not await look(min(step, wait_s - spent)) and (spent := spent + step) < wait_s:
            if self._progress:
                await self._progress(spent, wait_s, "nothing yet")
