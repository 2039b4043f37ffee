"""List the attempts of a pool task."""

from fleettrio.core.gateway import Gateway
from fleettrio.core.model.rows import SentRow
from fleettrio.core.outbound.handoffs import attempts_of, handoff_of
from fleettrio.core.state.receipt_queue import MAX_SINGLE_DETAIL
from fleettrio.schema import Attempt
from fleettrio.transports.text.sanitise import one_line


def attempt_views(row: SentRow, gateway: Gateway) -> list[Attempt]:
    """Return the attempts of a pool task, ending with the one that its row describes."""
    current = handoff_of(row, gateway.roster.address(row.gid, row.to_host))
    attempts = [*attempts_of(row), *([current] if row.pool and current.is_attempt and not row.is_unassigned else [])]
    return [Attempt(one.member, one.reason, one_line(one.detail, MAX_SINGLE_DETAIL), one.at) for one in attempts]
