"""Decide what the end of a turn means for each of its tasks. Nothing else makes an automatic answer."""

import msgspec

from fleettrio.core.model.endings import ERROR
from fleettrio.core.model.events import TurnEnded


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """What the gateway knows about a task and its turn."""

    is_auto: bool = True
    """Whether the agent's reply mode lets final messages be sent."""
    is_typed: bool = False
    may_read: bool = True
    """Whether the sender's host owns the turn, or may peek at the agent."""
    may_peek: bool = False
    has_work: bool = False
    stalls: bool = False
    """Whether the turn's outage will pass by itself."""


class Answer(msgspec.Struct, frozen=True):
    text: bytes


class Wait(msgspec.Struct, frozen=True):
    progress: bytes | None = None
    outage: str = ""


class Fail(msgspec.Struct, frozen=True):
    how: str
    """A key of `END_DETAILS`, or else the reason code of the client's `problem`."""
    problem: str = ""


def decide(end: TurnEnded, facts: Facts) -> Answer | Wait | Fail:
    """Return the result of a turn for one task."""
    may_be_typed = end.has_gap or (end.is_unrecorded and not facts.may_peek)
    is_in_doubt = may_be_typed or end.missed_start
    may_read = facts.may_read and not is_in_doubt
    output = end.final_output if facts.is_auto and not facts.is_typed else None
    if end.outage and facts.stalls and not (facts.is_typed or (may_be_typed and facts.is_auto)):
        return Wait(outage=end.outage.reason)
    if end.outage or end.problem:
        return Fail(end.outage.reason if end.outage else ERROR, _problem(end, output if may_read else None))
    if end.how != "done":
        return Fail(end.how)
    if facts.is_typed:
        return Fail("typed")
    if output is not None and not may_read:
        return Fail("unverified" if is_in_doubt else "joined")
    if facts.has_work:
        return Wait(output)
    return Fail("done") if output is None else Answer(output)


def _problem(end: TurnEnded, output: bytes | None) -> str:
    """Describe a failed turn, with its unfinished output."""
    problem = end.problem or (end.outage.text or end.outage.reason if end.outage else "")
    return f"{problem}; it had written: {' '.join(output.decode('utf-8', 'replace').split())}" if output else problem
