"""The members that a pool task has left, in the form in which `SentRow.handoffs` stores them.

They are part of the task's row, so they are committed and rolled back with each move.
"""

import functools
from collections.abc import Iterable

import msgspec

from fleettrio.core.model.rows import Answer, SentRow, SentState, Source
from fleettrio.core.state.open_requests import MAY_BE_DELIVERED
from fleettrio.core.state.outcomes import is_refusal
from fleettrio.ids import Gid, HostId, WallMs


class Handoff(msgspec.Struct, frozen=True, omit_defaults=True):
    """What became of a task at one member."""

    gid: Gid
    host: HostId
    member: str
    """The address, which outlives the agent."""
    state: SentState
    at: WallMs
    reason: str = ""
    detail: str = ""
    leaf: bytes = b""
    """The hash of the copy for which the member's host has recorded an outcome, if it has."""

    @property
    def is_attempt(self) -> bool:
        """Whether the member may have worked on the task."""
        return self.state in MAY_BE_DELIVERED


def handoffs_of(row: SentRow) -> tuple[Handoff, ...]:
    """Return a task's earlier handoffs, oldest first."""
    return _decode(row.handoffs) if row.handoffs else ()


def attempts_of(row: SentRow) -> list[Handoff]:
    """Return a task's earlier attempts, oldest first. The row itself describes the current one."""
    return [handoff for handoff in handoffs_of(row) if handoff.is_attempt]


def handoff_of(row: SentRow, member: str) -> Handoff:
    """Describe the current handoff of an assigned task."""
    leaf = row.leaf if row.said_by is Source.PEER and not is_refusal(row) else b""
    return Handoff(row.gid, row.to_host, member, row.state, row.at, row.reason, row.detail, leaf)


def leaving(row: SentRow, member: str) -> SentRow:
    """Return a task's row without what concerns its current member, which joins its handoffs if it was reached."""
    is_reached = not row.is_unassigned and row.said_by is not Source.OWN
    return msgspec.structs.replace(
        row,
        handoffs=_encode((*handoffs_of(row), handoff_of(row, member))) if is_reached else row.handoffs,
        reason="",
        detail="",
        via="",
        stale="",
        answer=Answer.NONE,
        waits_for="",
        progress="",
        recalling=False,
        has_other_copy=False,
        files_sent=False,
    )


def back_at(row: SentRow, handoff: Handoff) -> SentRow:
    """Return the result of `leaving`, moved to an earlier member that has the last word."""
    return msgspec.structs.replace(
        row,
        handoffs=_encode(other for other in handoffs_of(row) if other != handoff),
        gid=handoff.gid,
        to_host=handoff.host,
        is_unassigned=False,
        state=handoff.state,
        said_by=Source.PEER,
        files_sent=bool(row.files),
    )


def without_details(row: SentRow) -> str:
    """Return a task's `handoffs` without what its members said."""
    return _encode(msgspec.structs.replace(handoff, detail="") for handoff in handoffs_of(row))


def _encode(handoffs: Iterable[Handoff]) -> str:
    listed = list(handoffs)
    return msgspec.json.encode(listed).decode() if listed else ""


@functools.lru_cache(maxsize=1_024)
def _decode(stored: str) -> tuple[Handoff, ...]:
    try:
        return msgspec.json.decode(stored, type=tuple[Handoff, ...])
    except msgspec.DecodeError:
        return ()
