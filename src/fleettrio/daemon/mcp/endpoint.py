"""The socket method that switches a connection to MCP."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from fleettrio.daemon.mcp.context import McpContext
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection, Handler, Lines
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.schema import Attach, Mcp

if TYPE_CHECKING:  # importing this loads the SDK
    from fleettrio.daemon.mcp.server import Server


class McpEndpoint:
    """Serves MCP connections, loading the SDK on first use."""

    def __init__(self, context: McpContext) -> None:
        self._context = context
        self._server: Server | None = None

    async def serve(self, params: Mcp, lines: Lines) -> None:
        """Serve one client until it disconnects. Cancellation requeues its unacknowledged messages."""
        await (await self._loaded()).serve(params, lines)

    def preloading(self, attach: Handler) -> Handler:
        """Wrap `attach` to load the SDK before a harness starts; its first request then cannot time out on that."""

        async def handler(params: Attach, caller: Caller, connection: Connection) -> object:
            if params.harness in HARNESSES:
                await self._loaded()
            return await attach(params, caller, connection)

        return handler

    async def _loaded(self) -> Server:
        if self._server is None:
            self._server = await trio.to_thread.run_sync(_load, self._context)
        return self._server


def _load(context: McpContext) -> Server:
    """Import and create the server. Run this in a thread, because the first import takes about a second."""
    from fleettrio.daemon.mcp.server import Server

    return Server(context)
