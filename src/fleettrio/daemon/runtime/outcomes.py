"""Count the outcomes of messages and time their delivery, from the store actions that have been committed.

Invariants:
1. Only a committed change of state counts. A restored row, a duplicate receipt and a rolled-back write change nothing.
2. All counters exist from the start, and no more are added. A peer chooses the reason in its receipts, so a reason
   that is not listed here counts as `OTHER`.
3. Control requests, tombstones and the parent rows of broadcasts are not messages, and are not counted.

`OutcomeStats.record` runs for every message and should stay a few dictionary operations.
"""

import re
from bisect import bisect_left
from collections.abc import Iterable, Mapping

from fleettrio.core.model.actions import Action, RecordInbox, RecordSent, StoreMessage
from fleettrio.core.model.rows import DELIVERED_STATES, SentRow, Source
from fleettrio.core.state.outcomes import REFUSED
from fleettrio.ids import WallMs
from fleettrio.wire.kinds import MESSAGE_KINDS

OTHER = "other"
BUCKETS_MS = (5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 10_000, 30_000, 120_000, 600_000, 3_600_000, 21_600_000)
"""The upper bounds of the histograms. An idle agent takes milliseconds, and one in a long turn takes hours."""

_CODE = re.compile(r"[a-z-]*")
"""The start of a reason, without a suffix such as that of `refused: signature at beta`."""
_RECEIVED = {
    "injected": "",
    "drained": "",
    "expired": "",
    "recalled": "",
    "superseded": "",
    "unconfirmed": "crashed deliveries ledger-lost mid-turn not-observed offered session-ended",
    "failed": "abandoned broker-rejected claim-undecided claimed-by damaged erased file-corrupt file-missing "
    "files-quota files-unroutable host-revoked no-waiter not-fresh recipient-gone revoked stale-dropped stopped "
    "too-late",
}
"""The reasons of each outcome at the recipient's host, separated by spaces."""
_SENT = {
    **_RECEIVED,
    "unknown": "",
    "expired": "in-transit",
    "unconfirmed": f"{_RECEIVED['unconfirmed']} host-removed",
    "failed": f"{_RECEIVED['failed']} bridge-full bridge-unavailable bridge-untrusted broker-blocked "
    "broker-rebuilt broker-unreachable bundle-refused busy crash-suspect delivery-limit host-outdated host-silent "
    "inbox-full ledger-lost loop lost-with-broker nacked no-member no-route not-encrypted overflow queue-unavailable "
    "refused spawn-failed spawn-interrupted store ttl unroutable",
}


class Durations:
    """A histogram of milliseconds. `counts` has one entry for each of `BUCKETS_MS` and one for longer durations."""

    def __init__(self) -> None:
        self.counts = [0] * (len(BUCKETS_MS) + 1)
        self.total_ms = 0

    def add(self, ms: int) -> None:
        self.counts[bisect_left(BUCKETS_MS, ms)] += 1
        if ms > 0:  # negative if the clock was set back
            self.total_ms += ms


class OutcomeStats:
    """The totals since the daemon started. `sent` and `received` map a state and a reason to a count."""

    def __init__(self) -> None:
        self.arrivals = 0
        self.sent = _zeroes(_SENT)
        self.received = _zeroes(_RECEIVED)
        self.latency = Durations()
        """From sending a message to learning that it was delivered."""
        self.inbox_wait = Durations()
        """From a message's arrival on this host to its delivery."""

    def record(self, records: Iterable[Action], wall: WallMs) -> None:
        """Count the changes in `records`, which were decided at `wall` and have been committed."""
        for action in records:
            if type(action) is RecordInbox:
                row, before = action.row, action.before
                if before is None or before.state is row.state or row.kind not in MESSAGE_KINDS:
                    continue
                if row.state in DELIVERED_STATES:
                    self.received[row.state][""] += 1
                    self.inbox_wait.add(wall - row.arrived_at)
                elif row.state in _RECEIVED:
                    _count(self.received[row.state], row.reason)
            elif type(action) is RecordSent:
                if action.row.state in _SENT:
                    self._record_sent(action.row, action.before.state if action.before else "", wall)
            elif type(action) is StoreMessage and action.row.kind in MESSAGE_KINDS:
                self.arrivals += 1

    def _record_sent(self, row: SentRow, before: str, wall: WallMs) -> None:
        if row.state == before or not row.to_host or row.kind not in MESSAGE_KINDS:
            return
        if row.state in DELIVERED_STATES:
            if before not in DELIVERED_STATES:  # a reply that overtakes the receipt gives `injected`, then `drained`
                self.sent[row.state][""] += 1
                self.latency.add(wall - row.ts)
        elif row.expired_in_transit or (
            row.state == "expired" and (row.said_by is Source.REPORT or REFUSED in row.reason)
        ):
            self.sent["expired"]["in-transit"] += 1
        else:
            _count(self.sent[row.state], row.reason)


def _zeroes(outcomes: Mapping[str, str]) -> dict[str, dict[str, int]]:
    """Return a counter for each reason. The empty reason is for states that need none."""
    return {
        state: dict.fromkeys([*reasons.split(), OTHER if state in ("failed", "unconfirmed") else ""], 0)
        for state, reasons in outcomes.items()
    }


def _count(counts: dict[str, int], reason: str) -> None:
    code = match[0] if (match := _CODE.match(reason)) else ""
    counts["" if "" in counts else code if code in counts else OTHER] += 1
