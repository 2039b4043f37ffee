"""The bodies of STEER and STEERED, with which one host sees and steers an agent of another."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

from fleettrio.ids import Gid, MsgId
from fleettrio.wire.records import Body, OpenBody, a_gid, a_line, a_map, a_number, a_word

__all__ = ("APPROVE", "DENY", "GRANTS", "INTERRUPT", "PEEK", "TURN", "SteerBody", "SteeredBody")

PEEK, TURN, INTERRUPT, APPROVE, DENY = "peek", "turn", "interrupt", "approve", "deny"
"""The operations. `TURN` returns the id of the running turn to a requester that may interrupt it."""
GRANTS = {PEEK: "peek", TURN: "interrupt", INTERRUPT: "interrupt", APPROVE: "approve", DENY: "approve"}
_NO_TASK = MsgId("")


class SteerBody(Body, frozen=True, kw_only=True):
    """A request about `agent`, made by the entity `by`."""

    op: Annotated[str, a_word]
    agent: Annotated[Gid, a_gid]
    by: Annotated[Gid, a_gid]
    lines: Annotated[int, a_number] = 0
    turn: Annotated[str, a_word] = ""
    task: Annotated[MsgId, a_word] = _NO_TASK
    """An interrupt names its turn, or else a message that the turn received."""
    request: Annotated[str, a_word] = ""
    """The permission request to decide."""


class SteeredBody(OpenBody, frozen=True, kw_only=True):
    """The response: a `result`, or the `reason` code and `detail` of a refusal."""

    result: Annotated[Mapping[str, Any], a_map] | None = None
    reason: Annotated[str, a_word] = ""
    detail: Annotated[str, a_line] = ""
