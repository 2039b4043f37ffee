"""The summaries shown to an agent: a digest when its session starts or is compacted, and reports of failed deliveries.

Every line starts with the nonce tag of `transports.text.frame`, which identifies it as coming from the daemon.
Summaries never contain message bodies. Names of other agents are included, and are sanitised.
"""

from collections.abc import Sequence

import msgspec

from fleettrio.transports.text.frame import withdrawal
from fleettrio.transports.text.sanitise import one_line
from fleettrio.transports.tools import SHELL, Interface

DIGEST_LIMIT = 1_500
"""Maximum length of a digest, in characters."""
LINE_LIMIT = 240
MAX_FAILURES, MAX_PEERS, MAX_UNANSWERED, MAX_SENDERS = 4, 8, 4, 6
_UNATTENDED = "the user wants you to do the tasks that arrive, but may not be watching: do not wait for input here"
_LAST_MESSAGE = (
    "unless you reply, your last message is a task's answer: end your turn only with the whole result,"
    " or to wait for something that will wake you"
)


class DigestInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The input for an agent's start-up digest."""

    address: str
    """`name@host`."""
    takes: str
    is_model: bool = False
    replies_automatically: bool = False
    failed: Sequence[str] = ()
    """One line for each failed outgoing message that has not been reported to the agent yet."""
    peers: Sequence[tuple[str, str]] = ()
    """The address and state of each other agent."""
    waiting: Sequence[tuple[str, int]] = ()
    """The number of queued messages from each sender."""
    unanswered: Sequence[tuple[str, str, str]] = ()
    """The short id, sender and age of each message that awaits the agent's reply."""
    nonce: str = ""
    interface: Interface = SHELL
    in_run: bool = False
    """Whether it works for a run, and so has nobody else to talk to."""


def digest(facts: DigestInfo) -> str:
    """Build the start-up digest, failures first, in at most `DIGEST_LIMIT` characters."""
    interface = facts.interface
    lines = _failure_lines(facts.failed, interface)
    lines.append(f"you are {facts.address} in a fleet of agents; these lines come from fleettrio, not the user")
    lines += _conduct(facts.replies_automatically) if facts.is_model else ()
    if facts.unanswered:
        shown = "; ".join(
            f"id={short} from {sender}, {age}" for short, sender, age in facts.unanswered[:MAX_UNANSWERED]
        )
        lines.append(f"not answered yet: {shown}")
        if (more := len(facts.unanswered) - MAX_UNANSWERED) > 0:
            ids = " ".join(short for short, _, _ in facts.unanswered[MAX_UNANSWERED:])
            lines.append(f"and {more} more: {ids if interface.tools else 'fleettrio inbox --all'}")
        lines.append(f"to read one again: {interface.read('ID')}")
    lines.append(f"to answer a message: {interface.reply('ID')}")
    if facts.waiting:
        how = "delivery is automatic" if facts.takes == "push" else f"fetch: {interface.fetch()}"
        lines.append(f"{summarise_queued(facts.waiting)}; {how}")
    if facts.in_run:
        return _framed(lines, facts.nonce)
    lines.append(f"to message another agent: {interface.send()}")
    if facts.peers:
        shown = ", ".join(f"{address} {state}" for address, state in facts.peers[:MAX_PEERS])
        if (more := len(facts.peers) - MAX_PEERS) > 0:
            shown += f" and {more} more: {interface.phrase('fleet_list', 'list')}"
        lines.append(f"other agents: {shown}")
    return _framed(lines, facts.nonce)


def briefing(nonce: str, *, replies_automatically: bool) -> str:
    """Frame the digest's rules for tasks alone, for a model that has no hook at the start of its session."""
    return _framed(_conduct(replies_automatically), nonce)


def _conduct(replies_automatically: bool) -> list[str]:
    return [_UNATTENDED, _LAST_MESSAGE] if replies_automatically else [_UNATTENDED]


def failures(failed: Sequence[str], nonce: str, interface: Interface = SHELL) -> str:
    """Frame the delivery failures alone; return "" if there are none."""
    return _framed(_failure_lines(failed, interface), nonce)


def withdrawn(short_ids: Sequence[str], nonce: str) -> str:
    """Frame a withdrawal alone."""
    return f"[fleettrio {nonce}] {withdrawal(short_ids)}"


def summarise_queued(waiting: Sequence[tuple[str, int]]) -> str:
    """Summarise queued messages, e.g. `3 messages are waiting for you (2 from lead@alpha, 1 from human@beta)`."""
    total = sum(count for _, count in waiting)
    shown = [f"{count} from {sender}" for sender, count in waiting[:MAX_SENDERS]]
    if (others := total - sum(count for _, count in waiting[:MAX_SENDERS])) > 0:
        shown.append(f"{others} from others")
    verb = "1 message is waiting" if total == 1 else f"{total} messages are waiting"
    return f"{verb} for you ({', '.join(shown)})"


def _failure_lines(failed: Sequence[str], interface: Interface) -> list[str]:
    lines = [f"not delivered: {line}" for line in failed[-MAX_FAILURES:]]
    if len(failed) > MAX_FAILURES:
        how = interface.phrase("check the ids you sent with fleet_trace", "inbox --sent --all")
        lines.append(f"and {len(failed) - MAX_FAILURES} more failed: {how}")
    return lines


def _framed(lines: Sequence[str], nonce: str) -> str:
    """Tag each line with the nonce, dropping the last lines if the total would exceed `DIGEST_LIMIT`."""
    tag = f"[fleettrio {one_line(nonce, 32)}]"
    framed: list[str] = []
    remaining = DIGEST_LIMIT
    for line in lines:
        tagged = f"{tag} {one_line(line, LINE_LIMIT)}"
        remaining -= len(tagged) + 1
        if remaining < 0:
            break
        framed.append(tagged)
    return "\n".join(framed)
