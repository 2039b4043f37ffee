"""Switch a connection to the Model Context Protocol (MCP)."""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Done, Line, Methods, Path

__all__ = ("METHODS", "Mcp")


class Mcp(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Switch this connection to MCP. Every line after the response is an MCP message."""

    token: Line = ""
    """The caller's token, as for `hello`."""
    names: Annotated[str, Meta(pattern="^(seed4|)$")] = ""
    """`seed4` adds the compatibility tools, as `fleettrio mcp --names compat` does."""
    cwd: Path = ""
    """The harness's working directory, used to attach a git worktree snapshot to its messages."""
    ticket: Line = ""
    """Internal to `fleettrio mcp`: use this connection to transfer the files of a tool call instead."""


METHODS: Methods = {"mcp": (Mcp, Done)}
