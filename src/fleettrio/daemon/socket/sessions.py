"""Determine which agent a hook or MCP call belongs to.

The first matching rule applies:

1. The agent that is an ancestor of the caller or owns its terminal (`socket.auth.callers`). Codex and opencode may run
   hooks in a server shared between sessions, whose ancestors are ignored.
2. The agent bound to the session id in the hook input or the tool call's `_meta`. A session id is more specific than
   a token, which every child process inherits. On the token socket, it counts for nothing.
3. The owner of the caller's token.
4. The agent for which the nonce in the prompt was issued. This binds a new session of a shared server.
   A saved event may name an open task instead, since nonces do not survive a restart.
5. Otherwise the session is *dormant*: it receives no messages and no output.

A harness that an agent starts inside its own session is also dormant. It shares the agent's ancestors, but must not
receive the agent's messages. An ACP agent may be built on any harness, so its tool calls are accepted from all of them.
Its hooks stay dormant, because the adapter delivers its messages and reports its turns.
"""

import weakref

from fleettrio.core.model.events import SessionSeen
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, Entity
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.leases import Leases
from fleettrio.daemon.socket.service import Connection
from fleettrio.ids import Gid, short_id
from fleettrio.integrations.acp.command import ACP
from fleettrio.integrations.harnesses import HARNESSES, integration_of
from fleettrio.transports.nonces import short_ids_in


class Sessions:
    """Maps harness sessions to local agents."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._roster = executor.gateway.roster
        self.leases = weakref.WeakSet[Leases]()
        """The leases of each MCP connection."""

    async def confirm_tool_results(self, gid: Gid) -> None:
        """Acknowledge the messages that MCP tools returned to this agent."""
        for leases in list(self.leases):
            await leases.confirm(gid)

    def entity_of(
        self,
        caller: Caller,
        connection: Connection,
        *,
        harness: str = "",
        session: str = "",
        program: int = 0,
        is_tool_call: bool = False,
    ) -> Entity | None:
        """Return the agent that a call belongs to, or None if the session is dormant.

        `session` is the session id reported by the harness, and `program` is the harness's pid.
        """
        program = program or _launcher(harness, connection)
        entity = self._roster.entities.get(Gid(caller.gid)) if caller.gid and not caller.is_operator else None
        if entity is not None and caller.rule == "process" and _is_nested(entity, program, connection):
            return None
        if (entity is None or caller.rule == "token") and not caller.is_token_only:
            entity = self._roster.of_session(session) or entity
        if entity is None or entity.is_detached:
            return None
        is_own = not harness or entity.harness in ("", harness) or (is_tool_call and entity.harness == ACP)
        return entity if is_own else None

    def recipient_of(self, prompt: str, harness: str, *, is_saved: bool = False) -> Entity | None:
        """Identify a session by the frame in its prompt, which was typed into exactly one agent's pane."""
        gid = self._executor.nonces.recipient(self._executor.echoes.pending_marker(prompt))
        entity = self._roster.entities.get(gid) if gid else self._without_session(prompt) if is_saved else None
        return entity if entity and entity.harness == harness and not entity.is_detached else None

    def _without_session(self, prompt: str) -> Entity | None:
        """Return the agent whose session is unknown, and whose hooks have yet to report a message in this prompt."""
        shorts, unreported = short_ids_in(prompt), self._executor.gateway.unreported_messages
        unknown = (e for e in self._roster.entities.values() if not e.session and e.transport not in COMMAND_TRANSPORTS)
        return next((entity for entity in unknown if shorts.intersection(map(short_id, unreported(entity.gid)))), None)

    async def record(self, gid: Gid, session: str) -> None:
        """Record an agent's current session id."""
        await self._executor.handle(SessionSeen(gid, session))


def _launcher(harness: str, connection: Connection) -> int:
    """Find a harness that has left out its `pid_variable`, as newer versions of Qwen Code do. Return its pid, or 0."""
    if harness not in HARNESSES or not integration_of(harness).pid_variable:
        return 0
    return next((process.pid for process in connection.ancestors if process.script == harness), 0)


def _is_nested(entity: Entity, program: int, connection: Connection) -> bool:
    """Return whether the caller runs under another harness that the agent started."""
    pids = [process.pid for process in connection.ancestors]
    if not {program, entity.program} <= set(pids):  # nesting can only be detected if both processes are known
        return False
    return pids.index(program) < pids.index(entity.program)
