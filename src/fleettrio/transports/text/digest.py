"""What an agent is shown when its session starts, and what failed of its messages: framed lines, no peer's words.

Every line begins with the frame's bracket and its nonce (`frame`), so that it is known as the daemon's. Bodies are
never in it; what there is of others is their names, which are cleaned all the same.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from fleettrio.transports.text.sanitise import one_line
from fleettrio.transports.tools import SHELL, Interface

__all__ = ("DIGEST_LIMIT", "DigestFacts", "counted_by_sender", "digest", "failures")

DIGEST_LIMIT = 1_500
"""Characters."""
LINE_LIMIT = 240
MOST_FAILURES, MOST_AROUND, MOST_OPEN, MOST_SENDERS = 4, 8, 4, 6


class DigestFacts(msgspec.Struct, frozen=True, kw_only=True):
    """What the daemon knows of an agent as its session starts."""

    address: str
    """`name@host`."""
    takes: str
    failed: Sequence[str] = ()
    """A line for each message of its own that failed and that it was not told of."""
    around: Sequence[tuple[str, str]] = ()
    """Address and state of the others."""
    waiting: Sequence[tuple[str, int]] = ()
    """What waits for it, by sender."""
    unanswered: Sequence[tuple[str, str, str]] = ()
    """Briefs that want its answer: short id, sender, how old."""
    nonce: str = ""
    interface: Interface = SHELL


def digest(facts: DigestFacts) -> str:
    """Build the start-up digest, failures first, in at most `DIGEST_LIMIT` characters."""
    interface = facts.interface
    lines = _failed(facts.failed, interface)
    lines.append(f"you are {facts.address} in a fleet of agents; these lines come from fleettrio, not the user")
    lines.append(f"to message another agent: {interface.send()}")
    if facts.waiting:
        how = "delivery is automatic" if facts.takes == "push" else f"fetch: {interface.fetch()}"
        lines.append(f"{counted_by_sender(facts.waiting)}; {how}")
    if facts.unanswered:
        shown = "; ".join(f"id={short} from {sender}, {age}" for short, sender, age in facts.unanswered[:MOST_OPEN])
        lines.append(f"not answered yet: {shown}")
        if (more := len(facts.unanswered) - MOST_OPEN) > 0:
            ids = " ".join(short for short, _, _ in facts.unanswered[MOST_OPEN:])
            lines.append(f"and {more} more: {ids if interface.tools else 'fleettrio inbox --all'}")
        lines.append(f"to read one again: {interface.read('ID')}")
    lines.append(f"to answer a message: {interface.reply('ID')}")
    if facts.around:
        shown = ", ".join(f"{address} {state}" for address, state in facts.around[:MOST_AROUND])
        if (more := len(facts.around) - MOST_AROUND) > 0:
            shown += f" and {more} more: {interface.phrase('fleet_list', 'list')}"
        lines.append(f"other agents: {shown}")
    return _framed(lines, facts.nonce)


def failures(failed: Sequence[str], nonce: str, interface: Interface = SHELL) -> str:
    """Frame the delivery failures alone; return "" if there are none."""
    return _framed(_failed(failed, interface), nonce)


def counted_by_sender(waiting: Sequence[tuple[str, int]]) -> str:
    """`3 messages wait for you (2 from lead@alpha, 1 from human@beta)`."""
    total = sum(count for _, count in waiting)
    shown = [f"{count} from {sender}" for sender, count in waiting[:MOST_SENDERS]]
    if (others := total - sum(count for _, count in waiting[:MOST_SENDERS])) > 0:
        shown.append(f"{others} from others")
    verb = "1 message waits" if total == 1 else f"{total} messages wait"
    return f"{verb} for you ({', '.join(shown)})"


def _failed(failed: Sequence[str], interface: Interface) -> list[str]:
    lines = [f"not delivered: {line}" for line in failed[-MOST_FAILURES:]]
    if len(failed) > MOST_FAILURES:
        how = interface.phrase("check the ids you sent with fleet_trace", "inbox --sent --all")
        lines.append(f"and {len(failed) - MOST_FAILURES} more failed: {how}")
    return lines


def _framed(lines: Sequence[str], nonce: str) -> str:
    """The lines that fit; the last ones give way."""
    tag = f"[fleettrio {one_line(nonce, 32)}]"
    framed: list[str] = []
    room = DIGEST_LIMIT
    for line in lines:
        whole = f"{tag} {one_line(line, LINE_LIMIT)}"
        room -= len(whole) + 1
        if room < 0:
            break
        framed.append(whole)
    return "\n".join(framed)
