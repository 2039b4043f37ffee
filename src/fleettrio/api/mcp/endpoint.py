"""Where MCP comes in: the method that makes a connection a client of MCP. The SDK is loaded on demand."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from fleettrio.api.auth.callers import Caller
from fleettrio.api.mcp.context import McpContext
from fleettrio.api.server.listener import Connection, Handler, Lines
from fleettrio.schema import Attach, Mcp
from fleettrio.transports.tools import MCP_HARNESSES

if TYPE_CHECKING:  # the SDK is behind it
    from fleettrio.api.mcp.server import Server

__all__ = ("McpEndpoint",)


class McpEndpoint:
    def __init__(self, house: McpContext) -> None:
        self._house = house
        self._server: Server | None = None

    async def serve(self, params: Mcp, lines: Lines) -> None:
        """Be the MCP server of one client until it goes. Cancelled, what it was offered waits again."""
        await (await self._loaded()).serve(params, lines)

    def preloading(self, attach: Handler) -> Handler:
        """Wrap `attach` to load the SDK before a harness starts; its first request then cannot time out on that."""

        async def handler(params: Attach, caller: Caller, connection: Connection) -> object:
            if params.harness in MCP_HARNESSES:
                await self._loaded()
            return await attach(params, caller, connection)

        return handler

    async def _loaded(self) -> Server:
        if self._server is None:
            self._server = await trio.to_thread.run_sync(_load, self._house)
        return self._server


def _load(house: McpContext) -> Server:
    """In a thread: the first import takes about a second."""
    from fleettrio.api.mcp.server import Server

    return Server(house)
