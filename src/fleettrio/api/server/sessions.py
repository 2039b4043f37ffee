"""Which agent a call of a hook or an MCP server is for: sessions of harnesses, and the entities that they are.

Rules, first that applies:
1. The agent among the caller's ancestors, or on whose terminal it sits (`callers`). Codex may run hooks in a server
   that it shares between sessions: its ancestors are nobody's.
2. The session that the harness names (a hook's input, `_meta.threadId`), when an agent here is known by it. It is this
   session's alone; a token is inherited by all that is started with it.
3. The token it shows.
4. The agent for which the nonce in its prompt was drawn. This binds a new thread of the shared Codex server.
5. Nobody. The session is *dormant*: nothing is handed to it, and nothing is said.

A harness that an agent starts inside its own session is nobody, although its ancestors are the agent's: the message is
for the one whose name it bears.
"""

from __future__ import annotations

import weakref

from fleettrio.api.auth.callers import Caller
from fleettrio.api.server.leases import Leases
from fleettrio.api.server.listener import Connection
from fleettrio.core.model.events import SessionSeen
from fleettrio.core.model.rows import Entity
from fleettrio.ids import Gid
from fleettrio.runtime.executor import Executor

__all__ = ("Sessions",)


class Sessions:
    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._roster = executor.gateway.roster
        self.leases = weakref.WeakSet[Leases]()
        """Those of each MCP connection."""

    async def confirm_tool_results(self, gid: Gid) -> None:
        """Acknowledge the messages that MCP tools returned to this agent."""
        for leases in list(self.leases):
            await leases.confirm(gid)

    def entity_of(
        self, caller: Caller, connection: Connection, *, harness: str = "", session: str = "", program: int = 0
    ) -> Entity | None:
        """The agent a call is for; None: dormant. `session` is what the harness says of itself, `program` its pid."""
        entity = self._roster.entities.get(Gid(caller.gid)) if caller.gid and not caller.is_person else None
        if entity is not None and caller.rule == "process" and _is_nested(entity, program, connection):
            return None
        if entity is None or caller.rule == "token":
            entity = self._roster.of_session(session) or entity
        is_other = entity is not None and bool(harness and entity.harness) and entity.harness != harness
        return None if is_other or entity is None or entity.is_let_go else entity

    def recipient_of(self, prompt: str, harness: str) -> Entity | None:
        """Identify a session by the frame in its prompt, which was typed into exactly one agent's pane."""
        gid = self._executor.nonces.recipient(self._executor.echoes.awaited(prompt))
        entity = self._roster.entities.get(gid) if gid else None
        return entity if entity and entity.harness == harness and not entity.is_let_go else None

    async def note(self, gid: Gid, *, session: str = "", api: str = "") -> None:
        """Keep what an agent's harness calls its session now, and where it is asked; empty for what is not known."""
        await self._executor.handle(SessionSeen(gid, session, api))


def _is_nested(entity: Entity, program: int, connection: Connection) -> bool:
    """Whether another harness stands between the caller and the agent."""
    pids = [process.pid for process in connection.ancestors]
    if not {program, entity.program} <= set(pids):  # of an agent whose own process is not known nothing can be said
        return False
    return pids.index(program) < pids.index(entity.program)
