"""Resend the replies that their requester's host still awaits (`core.receipts.follow`).

Rules:
1. A resend has the same id, header and body, so it is delivered once. It is encrypted afresh, for the current key.
2. If this host's key was retired, the reply is signed with the new one. That changes its hash, so it waits until the
   requester's host refuses the old key and no earlier copy can conflict with it.
3. A reply that was refused is resent only if another fleet file can cure that, and `MAX_ATTEMPTS` times for each pair
   of fleet files.
4. A reply that the requester's host has stored is resent only if that host asked afterwards: it has lost its store.
5. A SEND whose latest copy has failed cannot end while an earlier one may arrive, so nobody would learn that it needs a
   retry. If the cause can pass, it is resent too, after as long again as it has waited.
"""

from collections import deque
from collections.abc import Callable
from functools import partial

import msgspec

from fleettrio.core.fleet.link import BROKER_REJECTED
from fleettrio.core.fleet.links import Links
from fleettrio.core.model.actions import Action
from fleettrio.core.model.calls import AWAITING_CONFIRM
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.outcome import UNDELIVERED_STATES
from fleettrio.core.model.rows import SentRow, SentState, Source
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.outbound.backlog import Backlog
from fleettrio.core.receipts.refused_copies import FLEET_FILE_REASONS
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.outbox import SLOW_LINK, Outbox
from fleettrio.core.state.outcomes import NOT_KEPT, OTHER_COPY, REFUSED, is_refusal, refusal_reason
from fleettrio.core.state.recent import Recent
from fleettrio.ids import Gid, MsgId, Now, WallMs
from fleettrio.wire.envelope import Kind, decode_envelope
from fleettrio.wire.fleet import Fleet

IN_TRANSIT_MS = 5_000
"""A reply that the broker confirmed this recently has probably crossed the query."""
MAX_ATTEMPTS = 3
MIN_RETRY_MS = 10_000
MAX_RETRY_MS = 600_000


class Resender:
    """Decides whether a message is sent again."""

    def __init__(
        self,
        me: GatewayIdentity,
        links: Links,
        outbox: Outbox,
        backlog: Backlog,
        loader: RowLoader,
        timers: Timers,
        fleet: Callable[[], Fleet],
    ) -> None:
        self._me = me
        self._links = links
        self._outbox = outbox
        self._backlog = backlog
        self._loader = loader
        self._timers = timers
        self._fleet = fleet
        self._attempts: Recent[tuple[tuple[int, int], int]] = Recent()
        """For each refused reply, both hosts' fleet file revisions and the number of resends under them."""
        self._due: deque[SentRow] = deque()
        """Their bodies are read one at a time, because too many pending reads count as a store failure."""
        self.timer_handlers: TimerHandlers = {"resend": self._on_due}

    def start(self, now: Now) -> list[Action]:
        """Set the timers of rule 5, at start-up and after a store failure."""
        self._due.clear()
        for row in self._outbox.rows.values():
            self.on_state_changed(row, now)
        return []

    def on_state_changed(self, row: SentRow, now: Now) -> None:
        if _needs_retry(row):
            delay_ms = min(max(row.at - row.ts, MIN_RETRY_MS), MAX_RETRY_MS)
            self._timers.set(("resend", *row.key), at_wall(WallMs(row.at + delay_ms), now))

    def _on_due(self, name: tuple[str, ...], _: Now) -> list[Action]:
        if (row := self._outbox.rows.get((MsgId(name[0]), Gid(name[1])))) is None:
            return []
        self._due.append(row)
        return self._load_next() if len(self._due) == 1 else []

    def _load_next(self) -> list[Action]:
        return self._loader.look_up_body(self._due[0], partial(self._retry, self._due[0])) if self._due else []

    def _retry(self, loaded: SentRow, body: bytes | None, now: Now) -> list[Action]:
        if not self._due or self._due[0] is not loaded:  # the read began before a store failure
            return []
        row = self._outbox.rows.get(self._due.popleft().key)
        if row is None or body is None or not _needs_retry(row) or self._problem(row, now) or self._is_retired(row):
            return self._load_next()
        return [*self._backlog.add_again(self._outbox.reopen(row, now), row, body, now), *self._load_next()]

    def _is_retired(self, row: SentRow) -> bool:
        return not isinstance(self._fleet().key(self._me.host, decode_envelope(row.header).key_gen), bytes)

    def resend(
        self, row: SentRow, body: bytes | None, asked_at: WallMs, trust_rev: int, now: Now
    ) -> list[Action] | str:
        """Resend a reply unless it is on its way, or return the reason why it cannot arrive.

        The requester's host lacked it at `asked_at` by its own clock, when it had the fleet file `trust_rev`.
        """
        if self._is_on_its_way(row, body, asked_at, now):
            return []
        if problem := self._problem(row, now):
            return problem
        if body is None:
            return NOT_KEPT
        fleet = self._fleet()
        is_retired = self._is_retired(row)
        if is_retired and trust_rev < fleet.rev:
            return []
        if (refusal := _refusal_of(row)) and not self._may_try_again(row, (trust_rev, fleet.rev)):
            return refusal
        reopened = self._outbox.reopen(row, now)
        if is_retired:
            reopened = msgspec.structs.replace(reopened, has_other_copy=False)
        return self._backlog.add_again(reopened, row, body, now)

    def _is_on_its_way(self, row: SentRow, body: bytes | None, asked_at: WallMs, now: Now) -> bool:
        if row.state in AWAITING_CONFIRM or row.reason == SLOW_LINK or row.recalling or self._backlog.has(row.key):
            return True
        if row.state is SentState.CONFIRMED:  # it has no body if it was sent during the store read
            needs_copy = body is not None and self._backlog.meets_full_inbox(row)
            return 0 <= now.wall - row.at < IN_TRANSIT_MS and not needs_copy
        return row.said_by is Source.PEER and row.state not in UNDELIVERED_STATES and asked_at <= row.at

    def _problem(self, row: SentRow, now: Now) -> str:
        if (refusal := _refusal_of(row)) and refusal not in FLEET_FILE_REASONS:
            return refusal
        is_lost = row.state is SentState.FAILED and (row.said_by is not Source.PEER or is_refusal(row))
        if row.state in UNDELIVERED_STATES and not is_lost:
            return refusal_reason(row.reason) or str(row.state)
        if row.expires_at <= now.wall:
            return str(SentState.EXPIRED)
        barrier = self._links.barrier(row.to_host, row.kind)
        return barrier[0] if barrier else ""

    def _may_try_again(self, row: SentRow, revisions: tuple[int, int]) -> bool:
        known, count = self._attempts.get(row.key) or (revisions, 0)
        count = count + 1 if known == revisions else 1
        self._attempts.put(row.key, (revisions, count))
        return count <= MAX_ATTEMPTS


def _needs_retry(row: SentRow) -> bool:
    has_failed_here = row.state is SentState.OUTCOME_UNKNOWN and not row.owes  # with `owes`, the backlog retries
    is_stuck = row.reason == OTHER_COPY and (row.state is SentState.UNKNOWN or has_failed_here)
    return is_stuck and row.kind == Kind.SEND and not (row.pool or row.recalling)  # a pool resends its own


def _refusal_of(row: SentRow) -> str:
    """Return the reason for which the latest copy was refused, if it was."""
    text = row.detail if row.reason == OTHER_COPY else row.reason
    if text.startswith(BROKER_REJECTED):
        return BROKER_REJECTED
    return refusal_reason(text) if text.startswith(REFUSED) else ""
