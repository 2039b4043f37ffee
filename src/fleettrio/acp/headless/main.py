"""Start the client that a command names, with its driver."""

from __future__ import annotations

import os
import uuid

import msgspec

from fleettrio.acp.adapter import run_adapter, run_driver
from fleettrio.acp.connection import Connection
from fleettrio.acp.headless.claude import Claude, Control, claude_arguments
from fleettrio.acp.headless.codex import Codex
from fleettrio.acp.headless.opencode import OpenCode, opencode_environment
from fleettrio.acp.headless.supervisor import Supervisor
from fleettrio.integrations.acp.command import AcpCommand

__all__ = ("run_client",)


async def run_client(command: AcpCommand, saved: str) -> None:
    """Run the client, continuing the conversation `saved`, until that raises `Failure`."""
    supervisor = Supervisor(command)
    match command.argv[0]:
        case "claude":
            conversation = saved or str(uuid.uuid4())
            argv = ["claude", *claude_arguments(supervisor.session, conversation, is_new=not saved)]
            await run_driver(argv, saved, lambda agent, spawn: Claude(agent, supervisor, spawn, conversation), Control)
        case "codex":
            argv = ["codex", "app-server"]
            await run_driver(argv, saved, lambda agent, spawn: Codex(agent, supervisor, spawn), Connection)
        case "opencode":
            os.environ.update(opencode_environment(supervisor.session))
            await run_adapter(msgspec.structs.replace(command, argv=("opencode", "acp")), saved, OpenCode)
