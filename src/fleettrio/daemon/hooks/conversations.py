"""Report what a hook event shows about its agent's conversation (`core.tasks.conversations`)."""

from fleettrio.core.model.events import ConversationReported
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.ids import Gid
from fleettrio.integrations.harnesses import find_integration
from fleettrio.integrations.harnesses.dialect import Dialect, EventType, HookEvent, Unreadable
from fleettrio.transports.conversations import can_clear


async def report_conversation(entity: Entity, event: HookEvent, dialect: Dialect, executor: Executor) -> None:
    """Call this before the event's session is recorded."""
    is_start = event.kind is EventType.SESSION_STARTED
    has_prompt = event.kind is EventType.PROMPT or (is_start and not dialect.begins_idle)
    is_news = is_start or has_prompt or event.session not in ("", entity.session)
    if is_news and not event.is_subagent and can_clear(entity.transport, entity.harness):
        is_new = is_start and event.is_new
        await executor.handle(ConversationReported(entity.gid, event.session, is_start, is_new, has_prompt))


async def report_while_starting(gid: Gid, harness: str, data: bytes, executor: Executor) -> None:
    """Report the event of a spawned agent that is not ready, although its hooks have no other effect yet."""
    gateway, integration = executor.gateway, find_integration(harness)
    entity = gateway.roster.starting.get(gid) or gateway.roster.entities.get(gid)
    if integration is None or entity is None or entity.harness != harness or not gateway.spawns.active_row(gid):
        return
    try:
        if entity.status == "starting" or entity.is_detached:
            await report_conversation(entity, integration.dialect.read(data), integration.dialect, executor)
    except Unreadable:
        return
