"""Check the end of a turn against the client's transcript, because any hook may have been missed.

1. A prompt that only the transcript shows counts as if its hook had run: the operator's makes the turn private.
2. If no hook reported the message or notification that started the turn, the turn answers nothing. Nor does it if hooks
   could not be saved during it, unless the transcript shows all of it.
3. An output that the transcript does not confirm is marked. `core.tasks.completion` decides who may read that of
   a turn which it does not show from start to end.
4. A conversation whose transcript cannot be searched is not cleared.
"""

import math
import re
from collections.abc import Collection, Iterable, Iterator

import msgspec
import trio

from fleettrio._util.answers import omission
from fleettrio._util.files import read_backwards
from fleettrio._util.processes import environment_of
from fleettrio.core.model.events import ConversationChecked, Event, PromptTyped
from fleettrio.core.model.rows import Conversation, Entity, InboxState
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.turns.end import report_end, turn_ended
from fleettrio.ids import Gid, MsgId, short_id
from fleettrio.integrations.harnesses import find_integration
from fleettrio.integrations.harnesses.dialect import Dialect, EventType, HookEvent
from fleettrio.integrations.harnesses.reports import Prompt
from fleettrio.integrations.hook import EARLIER_LINE_END
from fleettrio.transports.nonces import is_typed, nonces_in, short_ids_in

TURN_BYTES = 8 * 1024 * 1024
"""How much of the end of a transcript is searched for a turn's output and work. Its prompts may lie further back."""
_UNCONFIRMED = omission("the client's transcript does not confirm that this is the whole answer").lstrip()


def with_transcript(
    end: HookEvent, dialect: Dialect, tail: bytes, until: float, known: Collection[str] = ()
) -> HookEvent:
    """Complete the end of a turn at the Unix time `until`. `known` is the agent's background work. May block."""
    ends = (at for at in (until, math.inf) if dialect.has_end(tail, at, end))  # the clock may have been set back
    recorded_by = next(ends, None)
    until = recorded_by or until
    prompts = _of_last_turn(_prompts_in([tail.replace(EARLIER_LINE_END, b"\n")], dialect, until))
    if end.transcript and not _has_start(prompts):
        prompts = _of_last_turn(_prompts_in(read_backwards(end.transcript, TURN_BYTES), dialect, until))
    lacks_start = dialect.prompts is not None and not _has_start(prompts)
    end = msgspec.structs.replace(end, prompts=prompts, lacks_start=lacks_start, is_unrecorded=not recorded_by)
    if end.kind is not EventType.TURN_ENDED:
        return end
    output = (dialect.whole_output and dialect.whole_output(tail, until, end.final_output or "")) or end.final_output
    if output and not recorded_by:
        output = _UNCONFIRMED + output
    return msgspec.structs.replace(end, final_output=output, work=dialect.work_at_end(tail, until, end, known))


async def end_checked_turn(
    gid: Gid, end: HookEvent, how: str, turn: str, executor: Executor, *then: Event, lost_hooks: bool = False
) -> None:
    """Report the end of a turn. `lost_hooks` says that hooks could be neither answered nor saved for a part of it."""
    has_start = _has_start(end.prompts)
    has_gap = lost_hooks and (end.is_unrecorded or not has_start)
    if any(map(_is_typed, end.prompts)) and turn not in executor.gateway.turns[gid].typed:
        has_gap = True
        if not end.is_unrecorded:  # or else the prompt may be an earlier turn's
            await executor.handle(PromptTyped(gid, turn))
    missed_start = has_start and _missed_start(gid, end, executor)
    if end.lacks_start and end.final_output:
        await executor.handle(ConversationChecked(gid, is_empty=False))
    is_unrecorded = end.is_unrecorded or end.lacks_start
    output = end.final_output.encode("utf-8", "replace") if end.final_output else None
    ended = turn_ended(gid, output, how, executor, turn, end.problem, end.outage)
    ended = msgspec.structs.replace(ended, has_gap=has_gap, missed_start=missed_start, is_unrecorded=is_unrecorded)
    if has_start and not is_unrecorded:
        begun_for = tuple(_begun_for(gid, end.prompts[0], executor))
        is_for_new_task = not begun_for and _is_new_task(gid, turn, end.prompts[0], executor)
        first = _first_task(gid, end.prompts[0], executor)
        ended = msgspec.structs.replace(ended, begun_for=begun_for, is_for_new_task=is_for_new_task, first_task=first)
    await report_end(ended, executor, *then)


async def find_transcript(entity: Entity, dialect: Dialect, executor: Executor) -> str:
    """Return the path of the transcript of an agent's session, or ""."""
    _, reported = executor.agent_states.activity(entity.gid)
    if reported and entity.session in reported:
        return reported
    return await trio.to_thread.run_sync(
        lambda: dialect.find_transcript(entity.session, environment_of(entity.process))
    )


async def check_conversation(entity: Entity, executor: Executor) -> None:
    """Report a prompt of the operator in any turn of an agent's transcript, or that there is none to search."""
    integration = find_integration(entity.harness)
    if integration is None or integration.dialect.prompts is None or not entity.session or has_token_session(entity):
        return
    path = await find_transcript(entity, integration.dialect, executor)
    prompts = _prompts_in(read_backwards(path, TURN_BYTES), integration.dialect, math.inf)
    if await trio.to_thread.run_sync(any, map(_is_typed, prompts)):
        await executor.handle(PromptTyped(entity.gid, "unreported"))
    elif not path and entity.conversation is Conversation.FLEET:
        await executor.handle(ConversationChecked(entity.gid, is_empty=False))


def has_token_session(entity: Entity) -> bool:
    """Return whether an agent's hooks use the token socket. No client's own session id has this form."""
    return re.fullmatch(r"[0-9a-f]{32}", entity.session) is not None


def _prompts_in(blocks: Iterable[bytes], dialect: Dialect, until: float) -> Iterator[Prompt]:
    for block in blocks:
        yield from dialect.prompts(block, until) if dialect.prompts else ()


def _of_last_turn(newest_first: Iterable[Prompt]) -> tuple[Prompt, ...]:
    prompts: list[Prompt] = []
    for prompt in newest_first:
        prompts.insert(0, prompt)
        if prompt.starts_turn:
            break
    return tuple(prompts)


def _has_start(prompts: Iterable[Prompt]) -> bool:
    return any(prompt.starts_turn for prompt in prompts)


def _is_typed(prompt: Prompt) -> bool:
    return prompt.text is not None and is_typed(prompt.text)


def _begun_for(gid: Gid, first: Prompt, executor: Executor) -> Iterator[MsgId]:
    for task in (task for task in executor.gateway.tasks.of(gid) if not task.turn):
        pending = task.pending
        own_work = {*pending.work, *pending.finished} - {*pending.doubtful}
        is_carried = pending.carrier and short_id(pending.carrier) in short_ids_in(first.text or "")
        if is_carried or (first.is_resumption and pending.outage) or not own_work.isdisjoint(first.ended_work):
            yield task.row.msg_id


def _is_new_task(gid: Gid, turn: str, first: Prompt, executor: Executor) -> bool:
    running = executor.gateway.turns[gid].running
    rows = running.rows()[:1] if running and running.name == turn else []
    return any(row.wants_reply and short_id(row.msg_id) in short_ids_in(first.text or "") for row in rows)


def _first_task(gid: Gid, first: Prompt, executor: Executor) -> MsgId | None:
    shown, ids = short_ids_in(first.text or ""), (task.row.msg_id for task in executor.gateway.tasks.of(gid))
    return next((msg_id for msg_id in ids if shown == {short_id(msg_id)}), None)


def _missed_start(gid: Gid, end: HookEvent, executor: Executor) -> bool:
    gateway = executor.gateway
    text = end.prompts[0].text or ""
    ended = {*end.prompts[0].ended_work} - {*(end.work.running or () if end.work else ())}
    rows = filter(None, (gateway.ledger.get((one, gid)) for one in executor.nonces.delivered(nonces_in(text), gid)))
    unopened = (row for row in rows if row.wants_reply and not (row.answer or gateway.tasks.get(gid, row.msg_id)))
    return (
        any(not ended.isdisjoint(task.pending.work) for task in gateway.tasks.of(gid))
        or not short_ids_in(text).isdisjoint(map(short_id, gateway.unreported_messages(gid)))
        or any(row.state is InboxState.INJECTING for row in unopened)
    )
