"""Build the text that an agent receives: a stored message body, framed with its current metadata."""

import re
from collections.abc import Sequence

import msgspec

from fleettrio.core.gateway import Gateway
from fleettrio.core.model.envelopes import human_of
from fleettrio.core.model.notices import request_of
from fleettrio.core.model.rows import AUTO, COMMAND_TRANSPORTS, InboxRow, InboxState, Key
from fleettrio.core.tasks.open_tasks import Task
from fleettrio.daemon.agents.bodies import load_for_delivery
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.errors import StoreError
from fleettrio.ids import Gid, HostId, MsgId, Now, short_id
from fleettrio.integrations.acp.command import ACP
from fleettrio.integrations.harnesses.mentions import mentions_in_input, mentions_without_tools
from fleettrio.transports.base import Text
from fleettrio.transports.nonces import new_nonce
from fleettrio.transports.text.frame import FrameInfo, TaskInfo, frame, join
from fleettrio.transports.tools import Interface
from fleettrio.wire.file_names import label, named_files
from fleettrio.wire.kinds import Kind


def interface_of(gid: Gid, executor: Executor) -> Interface:
    """Return whether, and under which names, instructions for this agent refer to MCP tools."""
    entity = executor.gateway.roster.entities.get(gid)
    return executor.tools.interface(gid, entity.harness if entity else "")


def is_from_foreign_operator(row: InboxRow, gateway: Gateway) -> bool:
    """Return whether an agent must be told that the person who sent this message is not its user."""
    me = gateway.settings.me
    host = operator_host_of(row, gateway)
    return host is not None and row.gid != me.human and not gateway.fleet.same_user(host, me.host)


def operator_host_of(row: InboxRow, gateway: Gateway) -> HostId | None:
    """Return the host whose operator sent the message, in person or through a delegate, if any."""
    me = gateway.settings.me
    if row.kind == Kind.COORD:  # a remote contact's host may share a name with ours
        return None
    if row.from_host == me.host and (delegation := gateway.delegations.over(row.gid, row.sender)):
        return delegation.operator_host
    return row.from_host if row.sender == human_of(me.fleet_id, row.from_host) else None


async def framed_write(row: InboxRow, executor: Executor) -> Text:
    """Frame a message for a transport, with the results that share its turn. Raise `StoreError` if it is unreadable."""
    text, others = await framed(row, executor), executor.gateway.injected_with(row)
    if others:
        stored = await load_for_delivery([other.key for other in others], executor)
        others = [other for other, message in zip(others, stored, strict=True) if message]
        text = join(text, [await framed(other, executor) for other in others]) if others else text
    return msgspec.structs.replace(text, ids=(row.msg_id, *[other.msg_id for other in others]))


async def framed(row: InboxRow, executor: Executor, room: int | None = None) -> Text:
    """Read the body and frame it for delivery, in at most `room` bytes. Raise `StoreError` if it is unreadable."""
    (stored,) = await load_for_delivery([row.key], executor)
    if stored is None:
        raise StoreError("the message is damaged in the store", reason="corrupt")
    nonce = executor.nonces.issue(row.msg_id, row.gid)
    facts = frame_metadata(row, executor, executor.clock.now(), nonce, starts_turn=True)
    if facts.remaining is not None and not facts.excerpt and (key := _request_of(row, executor.gateway)):
        sent = await executor.store.sent(*key)
        excerpt = sent.preview_and_size[0] if sent and sent.sender == row.gid else ""
        facts = msgspec.structs.replace(facts, excerpt=excerpt)
    return frame(facts, stored.body, room, mentions=_mentions_of(row.gid, facts.interface, executor))


def _mentions_of(gid: Gid, interface: Interface, executor: Executor) -> re.Pattern[str] | None:
    """Return the file mentions to escape for this agent. For any others, a terminal types a notice."""
    if (entity := executor.gateway.roster.entities.get(gid)) is None:
        return None
    if entity.transport in COMMAND_TRANSPORTS:
        return mentions_in_input(f"{entity.harness} {entity.target}", is_acp=entity.harness == ACP)
    return mentions_without_tools(entity.harness) if interface.commands else None


def frame_for_display(row: InboxRow, body: bytes, executor: Executor) -> Text:
    """Frame a whole message for display. Its nonce is not registered, so it cannot confirm a delivery."""
    return frame(frame_metadata(row, executor, executor.clock.now(), new_nonce()), row.about or body)


def frame_metadata(row: InboxRow, executor: Executor, now: Now, nonce: str, *, starts_turn: bool = False) -> FrameInfo:
    """Collect the metadata that a message's frame shows at time `now`.

    Unless the message `starts_turn`, it continues only the tasks of the running turn.
    """
    gateway = executor.gateway
    operator_host = operator_host_of(row, gateway)
    facts = FrameInfo(
        sender=gateway.leads.correspondent(row),
        is_person=operator_host is not None,
        acts_for=f"human@{operator_host}" if operator_host and row.sender in gateway.delegations.by_gid else "",
        verified=row.from_host != gateway.settings.me.host,
        kind=row.kind,
        intent=row.intent,
        age_ms=max(0, now.wall - row.ts),
        short_id=short_id(row.msg_id),
        nonce=nonce,
        wants_reply=row.wants_reply,
        needs_explicit_reply=row.wants_reply and gateway.components.task_tracker.needs_explicit_reply(row),
        foreign_operator=is_from_foreign_operator(row, gateway),
        from_gateway=row.sender == gateway.settings.me.gid,
        request=short_id(row.re) if row.re and row.kind == Kind.REPLY else "",
        replaces=short_id(row.supersedes) if row.supersedes else "",
        auto=row.auto,
        repeat=row.repeat,
        stale=row.stale,
        files=[(label(name, given), size) for name, given, (_, size) in named_files(row.files)] if row.files else (),
        when=row.when,
        interface=interface_of(row.gid, executor),
    )
    entity = gateway.roster.entities.get(row.gid)
    if entity and entity.withdrawn:
        facts = msgspec.structs.replace(facts, withdrawn=[*map(short_id, entity.withdrawn)])
    if (row.re or facts.from_gateway) and entity and entity.is_model:
        tasks = [task for task in gateway.tasks_continued_by(row) if starts_turn or task.is_in_turn]
        return _with_context(facts, row, tasks, gateway)
    return facts


def _request_of(row: InboxRow, gateway: Gateway) -> Key | None:
    """Return the message to which `row` is the reply, or the notice that none will come."""
    return (row.re, row.sender) if row.re and row.kind == Kind.REPLY else request_of(row, gateway.settings.me.gid)


def _with_context(facts: FrameInfo, row: InboxRow, tasks: Sequence[Task], gateway: Gateway) -> FrameInfo:
    """Add the request that a message to a model is the result of, and the tasks that it continues."""
    key, is_automatic = _request_of(row, gateway), gateway.spawns.reply_mode(row.gid) == AUTO
    sent = gateway.outbox.get(key) if key else None
    unread = [_unread_requests(task, gateway) for task in tasks]
    if tasks:
        remaining = len(set[str]().union(*unread))
    else:
        queued = (other for other in gateway.ledger.queue(row.gid) if other.re and other.key != row.key)
        remaining = gateway.open_request_count(row.gid) + sum(1 for _ in queued)
    return msgspec.structs.replace(
        facts,
        request=short_id(key[0]) if key else "",
        excerpt=sent.preview_and_size[0] if sent and sent.sender == row.gid else "",
        remaining=remaining,
        tasks=[
            TaskInfo(
                short_id=short_id(task.row.msg_id),
                sender=gateway.leads.correspondent(task.row),
                stays_open=bool(requests or task.pending.work),
                is_automatic=is_automatic,
            )
            for task, requests in zip(tasks, unread, strict=True)
        ],
    )


def _unread_requests(task: Task, gateway: Gateway) -> list[str]:
    """Return the requests that keep a task open after the results that are being delivered."""

    def is_unread(result: MsgId | None) -> bool:
        row = gateway.ledger.rows.get((result, task.row.gid)) if result else None
        return row is None or row.state is not InboxState.INJECTING

    return [name for name, request in task.pending.requests.items() if request.counts and is_unread(request.result)]
