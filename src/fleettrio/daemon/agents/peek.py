"""Describe what a local agent is doing. The description is built for each request, and never stored or logged."""

import itertools
import re
from collections.abc import Sequence
from typing import Any

import msgspec
import trio

from fleettrio.config.paths import Paths
from fleettrio.core.model.rows import AgentStatus, Entity, InboxRow
from fleettrio.core.state.receipt_queue import progress_of
from fleettrio.daemon.agents.activity_watch import sample_activity
from fleettrio.daemon.agents.client_transport import AT_QUESTION
from fleettrio.daemon.agents.deliver import acp_transport
from fleettrio.daemon.agents.first_run import first_run_question
from fleettrio.daemon.agents.launch.launcher import attach_command
from fleettrio.daemon.git.place import project_and_branch
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.ids import Gid, HostId, WallMs, short_id
from fleettrio.schema import Unavailable
from fleettrio.schema.steering import DialogView, Peeked, TaskView
from fleettrio.schema.teams import Place
from fleettrio.transports.steering import Observable, SteeringError, UnreadableOutput
from fleettrio.transports.text.sanitise import clean, one_line

MAX_LINES, MAX_OUTPUT_BYTES, MAX_QUEUE = 200, 16 * 1024, 20
TASK_CHARS, QUEUED_CHARS, LINE_CHARS = 2_000, 200, 1_000
OUTPUT_S = 2.0
"""How long a transport may take to return its output."""
PLACES_S = 0.8
_READERS = trio.CapacityLimiter(4)
"""Bounds the threads that read repositories, because a read that hangs never releases its thread."""
_ESCAPE_SEQUENCE = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\)?|[ -/]*[0-~])")


async def peek(gid: Gid, lines: int, host: HostId, executor: Executor, paths: Paths) -> dict[str, Any]:
    """Return the fields of `Peeked` for the operator of `host`, without those that are null."""
    gateway, me = executor.gateway, executor.gateway.settings.me.host
    output = await _output(gid, min(lines, MAX_LINES), executor)
    await sample_activity(gid, executor)
    await executor.permissions.refresh(gid)
    acp = acp_transport(gid, executor)
    request = await acp.current_request() if acp else None
    question, places = await first_run_question(gid, executor), await _read_places([gid], executor, paths)
    if (entity := gateway.roster.entities.get(gid)) is None:
        raise SteeringError("recipient-gone", "there is no such agent")
    turn = gateway.turns.current(gid, executor.clock.now())
    is_asking = question is not None or executor.agent_states.screen_problems.get(gid) == AT_QUESTION
    known_dialog = request or executor.permissions.current(gid) or question
    may = [grant for grant in ("interrupt", "approve") if gateway.trust.may_steer(host, grant)]
    unavailable = _unavailable(entity)
    # A command runs before its delivery is reported.
    is_starting = entity.status == AgentStatus.IDLE and unavailable is None
    status, since = ("working", turn.since) if turn and is_starting else (entity.listed_status, entity.since)
    peeked = Peeked(
        agent=f"{entity.name}@{me}",
        status="blocked" if is_asking else status,
        since=since,
        paused=pause.by if (pause := gateway.pauses.for_agent(gid)) else "",
        turn=turn.id if turn else "",
        queued=gateway.ledger.queue(gid).count,
        dialog=_dialog(known_dialog, entity, is_asking=is_asking, has_terminal=acp is None),
        output=output,
        attach=attach_command(paths, entity),
        may=[*may, "stop"] if gateway.may_stop(host, gid) else may,
        unavailable=unavailable,
        project=places[0].project if places else "",
        branch=places[0].branch if places else "",
        active_at=gateway.activity.active_at(gid),
    )
    await _add_messages(peeked, gid, executor)
    return _without_nulls(msgspec.to_builtins(peeked))


def _dialog(known: DialogView | None, entity: Entity, *, is_asking: bool, has_terminal: bool) -> DialogView | None:
    """Return the dialog at which an agent waits. Its text is empty if only the terminal shows it."""
    is_answered = known is not None and not known.request and entity.status == AgentStatus.WORKING  # in the terminal
    if known is not None and not is_answered:
        return DialogView(request=known.request, text=clean(known.text))
    is_blocked = entity.status == AgentStatus.BLOCKED or is_asking
    return DialogView(request="", text="") if is_blocked and has_terminal else None


def _unavailable(entity: Entity) -> Unavailable | None:
    outage = entity.unavailable if entity.listed_status == AgentStatus.BLOCKED else None
    return Unavailable(outage.reason, outage.text, outage.until or None) if outage else None


async def _add_messages(peeked: Peeked, gid: Gid, executor: Executor) -> None:
    """Fill in the agent's task, and its queued and waiting messages."""
    task, waiting = _tasks(gid, executor)
    queue = executor.gateway.ledger.queue(gid)
    queued = [(row, row.arrived_at) for row in itertools.islice(queue.in_order(), MAX_QUEUE)]
    peeked.queue = await _views(queued, QUEUED_CHARS, executor)
    peeked.waiting = await _views([(row, row.at) for row in waiting[:MAX_QUEUE]], QUEUED_CHARS, executor)
    if task is not None:
        [peeked.task] = await _views([(task, task.at)], TASK_CHARS, executor)


async def places_of(gids: Sequence[Gid], executor: Executor, paths: Paths) -> list[Place]:
    """Return the project, branch and task of those of these local agents that have any."""
    places = {place.gid: place for place in await _read_places(gids, executor, paths)}
    known = [gid for gid in gids if gid in executor.gateway.roster.entities]
    rows = [task for gid in known if (task := _tasks(gid, executor)[0])]
    views = await _views([(row, row.at) for row in rows], QUEUED_CHARS, executor)
    for row, view in zip(rows, views, strict=True):
        places.setdefault(row.gid, Place(gid=row.gid)).task = view
    return [*places.values()]


async def _read_places(gids: Sequence[Gid], executor: Executor, paths: Paths) -> list[Place]:
    entities = executor.gateway.roster.entities
    folders = {gid: entities[gid].cwd for gid in gids if gid in entities and entities[gid].cwd}

    def read() -> list[Place]:
        found = {cwd: project_and_branch(cwd, paths.projects_dir) for cwd in set(folders.values())}
        named = (
            (gid, *(one_line(text.encode(errors="replace"), 100) for text in found[cwd]))
            for gid, cwd in folders.items()
        )
        return [Place(gid=gid, project=project, branch=branch) for gid, project, branch in named if project]

    with trio.move_on_after(PLACES_S):
        return await trio.to_thread.run_sync(read, abandon_on_cancel=True, limiter=_READERS) if folders else []
    return []


def _tasks(gid: Gid, executor: Executor) -> tuple[InboxRow | None, list[InboxRow]]:
    """Return the agent's current task, and the others that wait for pending work or that its workers hold."""
    gateway = executor.gateway
    turn = gateway.turns.current(gid, executor.clock.now())
    task = next(iter(turn.messages.values() if turn and turn.messages else gateway.tasks_without_turn(gid)), None)
    waiting = [row for row in map(gateway.tasks.row, gateway.tasks.of(gid)) if row.waits_for]
    waiting += gateway.tasks_of_workers(gid)
    if task is None and turn is None and waiting:
        task = waiting.pop(0)
    return task and (gateway.ledger.get(task.key) or task), waiting


def _without_nulls(fields: dict[str, Any]) -> dict[str, Any]:
    """The wire format has no null."""
    present = ((name, value) for name, value in fields.items() if value is not None)
    return {name: _without_nulls(value) if isinstance(value, dict) else value for name, value in present}


async def _output(gid: Gid, lines: int, executor: Executor) -> str:
    worker = executor.workers.get(gid)
    if not lines or worker is None or not isinstance(worker.transport, Observable):
        return ""
    problem = f"no response within {OUTPUT_S:g} s"
    with trio.move_on_after(OUTPUT_S):
        try:
            return last_lines(await worker.transport.output(lines), lines)
        except UnreadableOutput as error:
            problem = one_line(str(error), QUEUED_CHARS)
    return f"[the output cannot be read: {problem}]"


def last_lines(output: str, count: int) -> str:
    """Return the end of `output` as plain text. Of a line that was redrawn, only the last version remains."""
    plain = _ESCAPE_SEQUENCE.sub("", output[-8 * MAX_OUTPUT_BYTES :])
    lines = [line.rstrip().rpartition("\r")[2] for line in plain.rstrip().split("\n")[-count:]]
    lines = [line if len(line) <= LINE_CHARS else f"{line[: LINE_CHARS - 1]}…" for line in lines]
    return clean("\n".join(lines)).encode()[-MAX_OUTPUT_BYTES:].decode("utf-8", "ignore").lstrip("\n")


async def _views(rows: Sequence[tuple[InboxRow, WallMs]], chars: int, executor: Executor) -> list[TaskView]:
    stored = await executor.store.messages([row.key for row, _ in rows]) if rows else []
    return [
        TaskView(
            msg_id=row.msg_id,
            short=short_id(row.msg_id),
            trace_id=row.trace_id,
            sender=executor.gateway.roster.address(row.sender, row.from_host),
            text=clean(message.body[: 4 * chars + 4])[:chars] if message else "",
            since=since,
            waits_for=clean(row.waits_for),
            progress=clean(progress_of(row) if chars == TASK_CHARS else progress_of(row, 2 * chars)),
        )
        for (row, since), message in zip(rows, stored, strict=True)
    ]
