"""Summarise the outcome of a broadcast in one line, such as `7 of 8 delivered, 1 expired`."""

from collections import Counter
from collections.abc import Iterable, Sequence

from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.rows import SentRow, SentState
from fleettrio.core.model.topology import ALL_GROUP
from fleettrio.states import state_word

_ORDER = ("answered", "delivered", "read", "queued", "held", "sending", "unconfirmed", "unknown")
"""Display order: successful outcomes, then pending ones. Unlisted outcomes come last."""


def group_name(to: str) -> str:
    """Return the display name of a broadcast routing key."""
    group = to.partition(".")[2]
    return "everybody" if group == ALL_GROUP else f"group {group}"


def tally(head: SentRow, members: Iterable[SentRow]) -> str:
    """Count recipients by outcome: first those known at send time, then any others that sent a receipt."""
    rows = list(members)
    known = _count_outcomes(row for row in rows if not row.late)
    late = _count_outcomes(row for row in rows if row.late)
    total = sum(known.values())
    if not total:
        summary = "no known recipients" + ("" if head.to == f"broadcast.{ALL_GROUP}" else f" in {group_name(head.to)}")
    else:
        (first, count), *others = known.items()
        summary = ", ".join([f"{count} of {total} {first}", *(f"{number} {label}" for label, number in others)])
    more = ", ".join(f"{number} {label}" for label, number in late.items())
    failed = head.state is SentState.FAILED and f"; it did not reach the broker: {head.reason}"
    return summary + (f"; additional recipients: {more}" if more else "") + (failed or "")


def in_order(rows: Sequence[SentRow]) -> list[SentRow]:
    """Move each broadcast's parent row ahead of its members, preserving the order of messages."""
    first = {row.msg_id: index for index, row in reversed(list(enumerate(rows)))}
    return sorted(rows, key=lambda row: (first[row.msg_id], not row.is_head))


def _count_outcomes(rows: Iterable[SentRow]) -> dict[str, int]:
    counts = Counter(map(_label, rows))
    return dict(sorted(counts.items(), key=lambda item: (_rank(item[0]), item[0])))


def _label(row: SentRow) -> str:
    outcome = outcome_of(row)
    return str(outcome) if outcome in (Outcome.ANSWERED, Outcome.EXPIRED) else state_word(str(row.state), row.reason)


def _rank(label: str) -> int:
    return _ORDER.index(label) if label in _ORDER else len(_ORDER)
