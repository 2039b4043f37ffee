"""The context of a tool call: its caller, access to the socket methods, and progress reporting."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any

import msgspec
import trio

from fleettrio.config.decoding import describe_error
from fleettrio.daemon.runtime.calls import CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket import jsonrpc
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.leases import Lease
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.errors import FleetTrioError, ProtocolMisuse, for_agent
from fleettrio.schema import METHODS
from fleettrio.transports.tools import Interface

if TYPE_CHECKING:  # the daemon loads this with the SDK, on first use
    from fleettrio.integrations.mcp_files import Job, Outcome

PROGRESS_S = 5.0
"""Interval between progress notifications, for clients that request them."""

Progress = Callable[[float, float | None, str | None], Awaitable[None]]
Checkpoint = Callable[[dict[str, Any], str], Awaitable[None]]
"""Takes the `fleet_poll` arguments that continue a wait after a daemon restart, and what to wait for."""


class McpContext(msgspec.Struct, frozen=True):
    """Daemon services shared by all MCP clients."""

    methods: Mapping[str, Handler]
    executor: Executor
    sessions: Sessions
    close_session: Callable[[Connection], Awaitable[None]]
    """Closes a core session without acknowledging its messages."""
    refresh_profiles: Callable[[], Awaitable[None]]


class ToolResult(msgspec.Struct, frozen=True):
    """A tool's result, as structured data and as equivalent text."""

    data: dict[str, Any]
    text: str
    is_error: bool = False


class Refusal(FleetTrioError):
    """A failed tool call. `reason` is a machine-readable code and `hint` suggests the next step."""

    def __init__(self, reason: str, message: str, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.reason = reason

    def to_result(self, interface: Interface) -> ToolResult:
        error, hint = (interface.qualify(for_agent(text)) for text in (str(self), self.hint))
        data = {"error": error, "reason": self.reason, **({"hint": hint} if hint else {})}
        return ToolResult(data, f"{error}\n{hint}" if hint else error, is_error=True)


class Call:
    """One tool call. `request` invokes socket methods on behalf of its caller."""

    def __init__(
        self,
        context: McpContext,
        caller: Caller,
        lease: Lease,
        interface: Interface,
        *,
        checkpoint: Checkpoint,
        run_job: Callable[[Call, Job], Awaitable[Outcome]],
        until: str = "answer",
        cwd: str = "",
        progress: Progress | None = None,
    ) -> None:
        self.context = context
        self.caller = msgspec.structs.replace(caller, uses_tools=True)
        self.interface = interface
        self.checkpoint = checkpoint
        self.run_job = run_job
        """Has the client's proxy read or save files."""
        self.until = until
        """What `fleet_poll` with `re` waits for; `delivered` only when it continues such a wait."""
        self.cwd = cwd
        self._lease = lease
        self._progress = progress
        self._began = trio.current_time()

    async def request(self, method: str, /, **params: Any) -> Any:
        """Call a socket method. Raises `Refusal` if it fails or a parameter is invalid.

        Cancellation abandons the request as if the client had disconnected.
        """
        try:
            typed = msgspec.convert(params, METHODS[method][0], builtin_types=(bytes,))
        except msgspec.ValidationError as problem:
            raise Refusal("usage", describe_error(problem)) from None
        return await self.invoke(method, typed, self._lease.connection)

    async def invoke(self, method: str, params: msgspec.Struct, connection: Connection) -> Any:
        """Call a socket method as this call's caller, on another connection. Raises `Refusal` if it fails."""
        try:
            return await self.context.methods[method](params, self.caller, connection)
        except ProtocolMisuse:
            raise
        except FleetTrioError as problem:
            body = jsonrpc.failure(problem)
            tool_hint = problem.tool_hint if isinstance(problem, jsonrpc.CallError | CallFailed) else ""
            refusal = Refusal(body.data.reason, body.message, tool_hint or body.data.hint)
            refusal.exit_code = body.data.exit
            raise refusal from None

    def offered(self, cursor: int) -> None:
        """Record that the result contains messages up to `cursor`, for the next call to acknowledge."""
        self._lease.cursor = max(self._lease.cursor, cursor)

    async def poll_with_progress(
        self, wait_s: float, attempt: Callable[[float], Awaitable[bool]], *, in_steps: bool = False
    ) -> None:
        """Call `attempt(limit_s)` until it returns True or `wait_s` has passed, reporting progress in between.

        The wait includes the time that the call has already taken, such as a send over a slow link. Use `in_steps`
        if `attempt` looks for something that does not end its wait.
        """
        wait_s = max(0.0, wait_s - int(trio.current_time() - self._began))
        step, spent = PROGRESS_S if self._progress or in_steps else wait_s, 0.0
        while not await attempt(min(step, wait_s - spent)) and (spent := spent + step) < wait_s:
            if self._progress:
                await self._progress(spent, wait_s, "nothing yet")
