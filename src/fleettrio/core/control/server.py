"""Execute incoming control requests (SPAWN, STOP, PAUSE, RPC) at most once.

    (nothing) ──arrival──► waiting ──completion──► ready | done | failed

Rules:
1. The ledger row `(msgId, this gateway)` is stored before the request is acknowledged. Slow work happens afterwards.
2. A duplicate is not executed. Its receipt is resent from the stored row.
3. The requester gets a receipt, as for any message (`core.state.receipt_queue`). Local receipts bypass the broker.
4. A component registers handlers for its kind and calls `finish` when a request completes. At start-up it is given the
   requests that it left open.
"""

from collections.abc import Callable, Iterable, Sequence

import msgspec

from fleettrio.core.inbound.deduplication import is_duplicate
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, StoreMessage
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.handlers import Refused
from fleettrio.core.model.rows import InboxRow, InboxState, Key, SentRow
from fleettrio.core.state.clock_guard import LEDGER_LOST
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.receipt_queue import ReceiptQueue
from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import Now
from fleettrio.wire.signing import VerifiedEnvelope

RequestHandler = Callable[[VerifiedEnvelope, InboxRow, Now], list[Action]]
"""Starts a request. May raise `Refused` before storing anything, and calls `ControlServer.finish` on completion."""
RowHandler = Callable[[InboxRow, Now], list[Action]]


class _KindHandlers(msgspec.Struct, frozen=True):
    execute: RequestHandler
    resume: RowHandler
    repeat: RowHandler


class ControlServer:
    """Stores control requests in the ledger and dispatches them to the handlers for their kind."""

    def __init__(self, me: GatewayIdentity, inbox: Inbox, receipts: ReceiptQueue, loader: RowLoader) -> None:
        self._me = me
        self._inbox = inbox
        self._ledger: Ledger = inbox.ledger
        self._receipts = receipts
        self._loader = loader
        self._handlers: dict[str, _KindHandlers] = {}

    def register(
        self, kind: str, execute: RequestHandler, resume: RowHandler, repeat: RowHandler | None = None
    ) -> None:
        """Register the handlers for a request kind.

        `execute` handles a new request, `resume` one that the previous process left open, and `repeat` a duplicate of a
        completed one. By default a duplicate gets its receipt again.
        """
        self._handlers[kind] = _KindHandlers(execute, resume, repeat or self._resend_receipt)

    def handles(self, kind: str) -> bool:
        return kind in self._handlers

    def start(self, rows: Iterable[InboxRow], now: Now) -> list[Action]:
        """Resume the stored requests that are still open, and queue the unconfirmed receipts of the others."""
        actions: list[Action] = []
        for row in rows:
            if row.state.is_open:
                self._ledger.open_request(row)
                actions += (
                    self._handlers[row.kind].resume(row, now)
                    if row.kind in self._handlers
                    else self._fail_unsupported(row, now)
                )
            elif not row.notified:
                actions += self._receipts.enqueue(row, now)
        return actions

    def accept(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Store and start a new, verified request. Raises `Refused` or `MalformedEnvelope` if it is rejected."""
        envelope = message.envelope
        key = (envelope.msg_id, self._me.gid)
        known = self._ledger.get(key)
        if known is not None and is_duplicate(message, known.leaf):  # a duplicate within one batch
            return []
        row = self._inbox.intake.control_row(message, self._me.gid, now)
        commit = StoreMessage(row, message.header, message.body, message.sig, message.proof)
        if row.repeat:  # the request predates this store, so it may already have been executed
            return [commit, *self._ledger.finish(row, now, InboxState.UNCONFIRMED, reason=LEDGER_LOST)]
        self._ledger.open_request(row)
        try:
            actions = self._handlers[envelope.kind].execute(message, row, now)
        except Refused, MalformedEnvelope:
            self._ledger.discard_request(key)
            raise
        return [commit, *actions]

    def finish(
        self,
        row: InboxRow,
        now: Now,
        state: InboxState,
        *,
        reason: str = "",
        detail: str = "",
        send_receipt: bool = True,
    ) -> list[Action]:
        """Complete a request and, by default, send a receipt to the requester."""
        row = self._ledger.rows.get(row.key, row)
        return self._ledger.finish(row, now, state, reason=reason, detail=detail, send_receipt=send_receipt)

    def on_duplicate(self, key: Key, now: Now) -> list[Action]:
        """Resend the outcome of a duplicate request, if the original has completed."""

        def on_loaded(rows: Sequence[InboxRow | None], _: Sequence[SentRow | None], now: Now) -> list[Action]:
            row = rows[0]
            if row is None or row.state.is_open or row.kind not in self._handlers:
                return []
            return self._handlers[row.kind].repeat(row, now)

        return self._loader.look_up((key,), (), on_loaded, now)

    def _resend_receipt(self, row: InboxRow, now: Now) -> list[Action]:
        return self._receipts.enqueue(row, now) if self._receipts.is_remote(row.from_host) else []

    def _fail_unsupported(self, row: InboxRow, now: Now) -> list[Action]:
        return self.finish(row, now, InboxState.FAILED, reason="unknown-kind", detail=f"{row.kind} is not supported")
