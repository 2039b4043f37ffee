"""Tell a waiting caller what holds its message or the reply to it, and who can lift the hold."""

import msgspec

from fleettrio.core.control.pause import PAUSED
from fleettrio.core.files.receiving import WAITING_FOR_FILES
from fleettrio.core.gateway import Gateway
from fleettrio.core.inbound.loop_guard import LOOP
from fleettrio.core.inbound.push import SCREEN
from fleettrio.core.model.rows import InboxRow, InboxState, SentRow, SentState
from fleettrio.core.receipts.hold_reports import NOT_READY
from fleettrio.core.state.clock_guard import RESTORED
from fleettrio.daemon.views.reasons import HELD, reason_text
from fleettrio.daemon.views.status_text import inbox_status_text
from fleettrio.ids import Now, short_id
from fleettrio.schema import MessageView

NEEDS_OPERATOR = (LOOP, PAUSED, RESTORED)
"""The holds that only an operator can lift. The others end when their cause does."""
_REASONS = frozenset({*NEEDS_OPERATOR, SCREEN, NOT_READY})


class Held(msgspec.Struct, frozen=True):
    """A hold on a sent message, or on its reply."""

    reason: str
    detail: str
    queued: InboxRow | None = None
    """The message or reply, if this host holds it."""

    def is_on_reply(self, row: SentRow) -> bool:
        return self.queued is not None and self.queued.key != row.key


def hold_of(row: SentRow, gateway: Gateway, now: Now) -> Held | None:
    """Return the hold that keeps the sender of `row` waiting, if any. This reads only memory, in constant time."""
    if row.answered_by or row.is_head:
        return None
    ledger = gateway.ledger
    reply = ledger.queue(row.sender).replies.get(row.key) if row.sender in gateway.roster.entities else None
    if (queued := ledger.rows.get(reply or row.key)) and queued.state is InboxState.WAITING:
        held = Held(*gateway.components.hold_reports.reason(queued, now), queued)
    elif row.to_host == gateway.settings.me.host:
        return None
    else:
        held = Held(*gateway.outbox.reported_hold(row))
    return held if held.reason in _REASONS else None


def with_hold(view: MessageView, row: SentRow, gateway: Gateway, now: Now, *, tools: bool = False) -> MessageView:
    """Return the view of an awaited message. If it or its reply is held, the state is `held`, with that reason."""
    held = hold_of(row, gateway, now)
    if held is None:
        return view
    is_reply = held.is_on_reply(row)
    host = gateway.settings.me.host if is_reply else row.to_host
    lacks_files = held.detail == WAITING_FOR_FILES
    if held.queued is not None and (held.reason != NOT_READY or lacks_files):
        name = view.sender if is_reply else view.recipient
        text = inbox_status_text(held.queued, name, gateway, now.wall, tools=tools)
    elif lacks_files:
        text = view.sentence
    else:
        short = short_id(row.msg_id)
        why = reason_text(HELD, held.reason, held.detail, who=view.recipient, host=host, short=short, tools=tools)
        text = f"{'held' if held.reason in NEEDS_OPERATOR else 'queued'} at {host} for {view.recipient}: {why}"
    if is_reply:
        text = f"the reply from {view.recipient} is {text}"
    if held.reason in NEEDS_OPERATOR:
        text += f"; an agent cannot release it, but the operator of {host} can"
    return msgspec.structs.replace(
        view, state=str(SentState.HELD), reason=held.reason, detail=held.detail, sentence=text
    )
