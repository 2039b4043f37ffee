"""Build the text that an agent receives: a stored message body, framed with its current metadata."""

from __future__ import annotations

import re

from fleettrio.core.gateway import Gateway
from fleettrio.core.model.envelopes import human_of
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, InboxRow
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.tasks.bodies import load_for_delivery
from fleettrio.errors import StoreError
from fleettrio.ids import Gid, Now, short_id
from fleettrio.integrations.acp.command import ACP
from fleettrio.integrations.harnesses.mentions import mentions_in_input, mentions_without_tools
from fleettrio.transports.base import Text
from fleettrio.transports.nonces import new_nonce
from fleettrio.transports.text.frame import FrameInfo, frame
from fleettrio.transports.tools import Interface
from fleettrio.wire.files import decode_files
from fleettrio.wire.kinds import Kind

__all__ = ("frame_for_display", "frame_metadata", "framed", "interface_of", "is_from_foreign_operator")


def interface_of(gid: Gid, executor: Executor) -> Interface:
    """Return whether, and under which names, instructions for this agent refer to MCP tools."""
    entity = executor.gateway.roster.entities.get(gid)
    return executor.tools.interface(gid, entity.harness if entity else "")


def is_from_foreign_operator(row: InboxRow, gateway: Gateway) -> bool:
    """Return whether an agent must be told that the person who sent this message is not its user."""
    me = gateway.settings.me
    return (
        _is_from_operator(row, gateway)
        and row.gid != human_of(me.fleet_id, me.host)
        and not gateway.fleet.same_user(row.from_host, me.host)
    )


def _is_from_operator(row: InboxRow, gateway: Gateway) -> bool:
    """Return whether an operator of this fleet sent the message. A remote lead's host may share a name with ours."""
    return row.kind != Kind.COORD and row.sender == human_of(gateway.settings.me.fleet_id, row.from_host)


async def framed(row: InboxRow, executor: Executor, room: int | None = None) -> Text:
    """Read the body and frame it for delivery, in at most `room` bytes. Raise `StoreError` if it is unreadable."""
    (stored,) = await load_for_delivery([row.key], executor)
    if stored is None:
        raise StoreError("the message is damaged in the store", reason="corrupt")
    nonce = executor.nonces.issue(row.msg_id, row.gid)
    facts = frame_metadata(row, executor, executor.clock.now(), nonce)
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


def frame_metadata(row: InboxRow, executor: Executor, now: Now, nonce: str) -> FrameInfo:
    """Collect the metadata that a message's frame shows at time `now`."""
    gateway = executor.gateway
    return FrameInfo(
        sender=gateway.leads.correspondent(row),
        is_person=_is_from_operator(row, gateway),
        verified=row.from_host != gateway.settings.me.host,
        kind=row.kind,
        intent=row.intent,
        age_ms=max(0, now.wall - row.ts),
        short_id=short_id(row.msg_id),
        nonce=nonce,
        wants_reply=row.wants_reply,
        foreign_operator=is_from_foreign_operator(row, gateway),
        auto=row.auto,
        repeat=row.repeat,
        stale=row.stale,
        files=[(file.name, file.content.size) for file in decode_files(row.files)],
        when=row.when,
        interface=interface_of(row.gid, executor),
    )
