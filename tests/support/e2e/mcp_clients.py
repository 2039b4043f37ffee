"""MCP clients for tests: the official SDK's and a raw JSON-RPC one. Each starts its own `fleettrio mcp` process."""

import contextlib
import json
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

# The SDK takes two seconds to import, and most tests need only the raw client.
lazy from mcp import StdioServerParameters
lazy from mcp.client.client import Client
lazy from mcp.client.stdio import stdio_client
lazy from mcp_types import CallToolResult

from fleettrio.testing.hosts import COMMAND, Host, end_process

HANDSHAKES = ("auto", "legacy")
"""The SDK's connection modes: "auto" tries `server/discover` first, and "legacy" starts with `initialize`."""


@contextlib.asynccontextmanager
async def sdk_client(
    host: Host, token: str, *arguments: str, handshake: str = "auto", cwd: Path | None = None
) -> AsyncIterator[Client]:
    """Start a shim in `cwd` and connect the SDK's client to it."""
    program, *rest = COMMAND
    env = {**host.env, "FLEETTRIO_TOKEN": token}
    server = StdioServerParameters(command=program, args=[*rest, "mcp", *arguments], env=env, cwd=cwd)
    async with Client(stdio_client(server), mode=handshake) as client:
        yield client


def tool_data(result: Any) -> dict[str, Any]:
    """Assert that a tool call succeeded and return its structured content."""
    assert isinstance(result, CallToolResult)
    assert not result.is_error, result.content
    assert isinstance(result.structured_content, dict)
    return result.structured_content


def tool_error(result: Any) -> dict[str, Any]:
    """Assert that a tool call failed and return its structured content."""
    assert isinstance(result, CallToolResult)
    assert result.is_error, result.structured_content
    assert isinstance(result.structured_content, dict)
    return result.structured_content


class RawMcpClient:
    """A line-based JSON-RPC client, for input and orderings that the SDK's client cannot produce."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self.process = process
        self._last_id = 0

    def send(self, line: bytes) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(line)
        self.process.stdin.flush()

    def begin(self, method: str, **params: Any) -> int:
        """Send a request and return its id without waiting for the response."""
        self._last_id += 1
        request = {"jsonrpc": "2.0", "id": self._last_id, "method": method, "params": params}
        self.send(json.dumps(request).encode() + b"\n")
        return self._last_id

    def read(self) -> dict[str, Any]:
        """Read the next JSON-RPC message."""
        assert self.process.stdout is not None
        message = json.loads(self.process.stdout.readline())
        assert isinstance(message, dict)
        return message

    def request(self, method: str, **params: Any) -> dict[str, Any]:
        """Send a request and return its response, discarding any messages that arrive before it."""
        request_id = self.begin(method, **params)
        while (message := self.read()).get("id") != request_id:
            pass
        return message

    def call(self, tool: str, **arguments: Any) -> dict[str, Any]:
        """Call a tool and return its result."""
        result = self.request("tools/call", name=tool, arguments=arguments)["result"]
        assert isinstance(result, dict)
        return result

    def initialize(self, name: str = "test") -> None:
        """Perform the legacy `initialize` handshake."""
        info = {"name": name, "version": "1"}
        response = self.request("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=info)
        assert response["result"]["protocolVersion"] == "2025-06-18"
        self.send(b'{"jsonrpc":"2.0","method":"notifications/initialized"}\n')


@contextlib.contextmanager
def raw_mcp_client(host: Host, token: str, *arguments: str, **options: Any) -> Iterator[RawMcpClient]:
    """Start a shim and connect a raw client to it, without a handshake."""
    process = host.popen("mcp", *arguments, token=token, **options)
    try:
        yield RawMcpClient(process)
    finally:
        end_process(process)
        for pipe in (process.stdin, process.stdout, process.stderr):
            with contextlib.suppress(BrokenPipeError):
                pipe.close()
