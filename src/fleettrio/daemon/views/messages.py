"""Convert inbox, outbox and journal rows to the views that the socket returns.

Throughout, `tools` selects status text for MCP clients (see `views.status_text`).
"""

from collections.abc import Sequence

from fleettrio.core.erasure import redacted
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.endings import INTERRUPTED, end_reason
from fleettrio.core.model.envelopes import claim_of
from fleettrio.core.model.obstacle import UNAVAILABLE
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.rows import Answer, InboxRow, InboxState, JournalRow, SentRow, SentState
from fleettrio.core.receipts.hold_reports import NOT_READY
from fleettrio.core.state.receipt_queue import progress_of
from fleettrio.core.tasks.pending import MAX_SUMMARY
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.views.broadcast import group_name, in_order, tally
from fleettrio.daemon.views.encryption import is_ciphertext, was_encrypted
from fleettrio.daemon.views.erasures import erasure_views
from fleettrio.daemon.views.files import file_views, hold_text
from fleettrio.daemon.views.holds import NEEDS_OPERATOR
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.outages import outage_cause, unavailable_view
from fleettrio.daemon.views.reasons import HELD
from fleettrio.daemon.views.status_text import inbox_status_text, sent_status_text
from fleettrio.daemon.views.times import dated
from fleettrio.errors import EXPIRED, FAILED, NO_BROKER, UNKNOWN
from fleettrio.ids import HostId, MsgId, WallMs, short_id
from fleettrio.schema import JournalLine, MessageView, SentStatus
from fleettrio.states import ERASED_TEXT
from fleettrio.transports.text.sanitise import clean, one_line
from fleettrio.wire.envelope import Kind
from fleettrio.wire.kinds import MESSAGE_KINDS

_EXIT = {
    Outcome.PENDING: 0,
    Outcome.DELIVERED: 0,
    Outcome.ANSWERED: 0,
    Outcome.ENDED: FAILED,
    Outcome.FAILED: FAILED,
    Outcome.CANCELLED: FAILED,
    Outcome.EXPIRED: EXPIRED,
    Outcome.UNKNOWN: UNKNOWN,
    Outcome.UNCONFIRMED: UNKNOWN,
}
_STATE_BY_OUTCOME = {Outcome.ANSWERED: "answered", Outcome.ENDED: "ended"}
_STATE = {state: str(state) for state in SentState} | {SentState.CONFIRMED: "waiting", SentState.DEFERRED: "accepted"}
PREVIEW = 60
"""Maximum length of a preview, in characters."""
_NO_ANSWER = {Answer.ENDED: "no answer", Answer.AUTO: "auto"}
_QUEUED_KINDS = (Kind.SEND, Kind.BROADCAST, Kind.REPLY)
_NO_BROKER = ("broker-unreachable", "broker-blocked", "host-silent", "queue-unavailable")

MAX_JOURNAL_LINES = 200


def sent_view(
    row: SentRow, gateway: Gateway, now: WallMs, members: Sequence[SentRow] = (), *, tools: bool = False
) -> MessageView:
    """Build the view of a sent message. For a broadcast's parent row, `members` are the per-recipient rows."""
    if erased := erasure_views(row, gateway, now) if gateway.erasures.records else []:
        row = redacted(row)
    recipient = group_name(row.to) if row.is_head else gateway.leads.correspondent(row)
    if row.kind == Kind.SPAWN and row.state is SentState.READY:
        recipient = f"{row.detail}@{row.to_host}"
    elif (row.gid, row.to_host) == (gateway.settings.me.gid, gateway.settings.me.host) and not row.is_unassigned:
        recipient = row.to_host  # a control request to this host: use the name that other hosts see
    sentence = tally(row, members) if row.is_head else sent_status_text(row, recipient, gateway, now, tools=tools)
    state, exit_code = _state_and_exit_code(row)
    if row.is_head and members and row.state is not SentState.FAILED:
        exit_code = 0
    reason, detail = _progress(row, gateway, now) or (_reason(row), row.detail)
    preview, size = row.preview_and_size
    is_encrypted, is_scheduled = was_encrypted(row, members), row.state is SentState.SCHEDULED
    return MessageView(
        msg_id=row.msg_id,
        short=short_id(row.msg_id),
        kind=row.kind,
        direction="out",
        sender=gateway.roster.address(row.sender, gateway.settings.me.host),
        recipient=recipient,
        gid=_recipient_gid(row, gateway) if row.is_unassigned else row.gid,
        pool=row.pool,
        claim=claim_of(row),
        state=state,
        reason=reason,
        detail=detail,
        sentence=sentence,
        trace_id=row.trace_id,
        ts=row.ts,
        expires_at=0 if is_scheduled else row.expires_at,
        at=gateway.scheduler.due_at(row) if is_scheduled else row.at,
        via=row.via,
        size=size,
        re=row.re,
        answered_by=row.answered_by,
        exit_code=exit_code,
        stale=row.stale,
        host=gateway.settings.me.host,
        sender_gid=row.sender,
        to=row.to if row.kind == Kind.BROADCAST else "",
        is_head=row.is_head,
        late=row.late,
        bridge=str(gateway.outbox.bridge_stage(row.key) or ""),
        preview=one_line(preview, PREVIEW),
        encrypted=is_encrypted,
        encryption_warning="an earlier release sent it unencrypted" if is_encrypted is False else "",
        files=file_views(row.files) if row.files else [],
        waits_for=row.waits_for and one_line(row.waits_for, MAX_SUMMARY),
        progress=row.progress and clean(row.progress),
        erased=erased,
    )


def sent_status(row: SentRow, gateway: Gateway) -> SentStatus:
    """Build the compact status of a sent message, as `send_many` returns it."""
    state, exit_code = _state_and_exit_code(row)
    gid = _recipient_gid(row, gateway) if row.is_unassigned else row.gid
    if state == "scheduled":
        return SentStatus(row.msg_id, gid, state, at=gateway.scheduler.due_at(row))
    return SentStatus(row.msg_id, gid, state, _reason(row), row.detail, exit_code, encrypted=row.is_encrypted)


def _recipient_gid(unassigned: SentRow, gateway: Gateway) -> str:
    target = gateway.roster.scheduled_for(unassigned)
    return target.gid if target else ""


def _state_and_exit_code(row: SentRow) -> tuple[str, int]:
    """Return the state to display and its exit code."""
    outcome = outcome_of(row)
    state = _STATE_BY_OUTCOME.get(outcome) or ("queued" if row.is_queued else _STATE[row.state])
    return state, NO_BROKER if row.reason in _NO_BROKER and outcome is Outcome.FAILED else _EXIT[outcome]


def _reason(row: SentRow) -> str:
    if row.answer is Answer.ENDED and (reason := end_reason(row.reason, row.detail)):
        return _NO_ANSWER[row.answer] if reason == INTERRUPTED else reason  # the documented reason
    return "expired" if row.expired_in_transit else row.reason or _NO_ANSWER.get(row.answer, "")


def _progress(row: SentRow, gateway: Gateway, now: WallMs) -> tuple[str, str] | None:
    """Return the reason and detail that the recipient's host last gave for a message that is still waiting."""
    local = gateway.ledger.get(row.key) if row.to_host == gateway.settings.me.host else None
    if local and local.state is InboxState.WAITING and (reason := gateway.pauses.hold_reason(local)) in NEEDS_OPERATOR:
        return reason, local.detail
    if row.state is not SentState.CONFIRMED:
        return None
    note, agent = gateway.outbox.progress_note(row.key), gateway.roster.find(row.gid)
    is_stalled = agent and agent.unavailable and row.kind in _QUEUED_KINDS and note in ("", "waiting", NOT_READY)
    if is_stalled and (outage := unavailable_view(agent, gateway, now)):
        return UNAVAILABLE, outage_cause(outage, now)
    return (note, gateway.outbox.progress_detail(row.key)) if note in HELD or gateway.outbox.is_absent(row) else None


def inbox_view(
    row: InboxRow, gateway: Gateway, now: WallMs, preview: str = "", *, tools: bool = False, is_whole: bool = False
) -> MessageView:
    """Build the view of a received message. Unless `is_whole`, long progress is cut as it is for the sender."""
    if erased := erasure_views(row, gateway, now) if gateway.erasures.records else []:
        row, preview = redacted(row), ERASED_TEXT
    name = gateway.roster.address(row.gid, gateway.settings.me.host)
    reason = row.reason or (gateway.pauses.hold_reason(row) if row.state is InboxState.WAITING else "")
    lacks_files = "" if reason else hold_text(row, gateway)
    return MessageView(
        msg_id=row.msg_id,
        short=short_id(row.msg_id),
        kind=row.kind,
        direction="in",
        sender=gateway.leads.correspondent(row),
        recipient=name,
        gid=row.gid,
        state=str(row.state),
        reason=NOT_READY if lacks_files else reason,
        detail=lacks_files or row.detail,
        sentence=inbox_status_text(row, name, gateway, now, tools=tools),
        trace_id=row.trace_id,
        ts=row.ts,
        expires_at=row.expires_at,
        at=row.at,
        via=row.via,
        size=row.size,
        re=row.re,
        answered_by=None,
        exit_code=0,
        stale=row.stale,
        host=gateway.settings.me.host,
        sender_gid=row.sender,
        to=row.to if row.kind == Kind.BROADCAST else "",
        preview=one_line(row.about, PREVIEW) or preview,
        files=file_views(row.files) if row.files else [],
        waits_for=row.waits_for and one_line(row.waits_for, MAX_SUMMARY),
        progress=row.progress and clean(row.progress if is_whole else progress_of(row)),
        erased=erased,
    )


def journal_line(row: JournalRow, host: str, who: str = "") -> JournalLine:
    return JournalLine(
        at=row.at,
        what=row.what,
        msg_id=row.msg_id or "",
        gid=row.gid or "",
        trace_id=row.trace_id or "",
        peer=row.peer,
        reason=row.reason,
        detail=_due_time(row) if row.what.startswith("due ") else row.detail,
        host=host,
        who=who,
        ms=row.ms,
    )


def _due_time(row: JournalRow) -> str:
    """Format a scheduled job's due time, which the journal stores in milliseconds."""
    at = row.detail.removeprefix("at ")
    return f"at {dated(int(at), row.at)}" if at.isdecimal() else row.detail


class Viewer:
    """Builds views that need extra data from the store: broadcast members, previews and journal entries."""

    def __init__(self, executor: Executor, lookup: Lookup) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._store = executor.store
        self._lookup = lookup

    async def sent(self, rows: Sequence[SentRow], *, tools: bool = False) -> list[MessageView]:
        """Build views of sent messages.

        A broadcast's parent comes first and counts all members, even those not in `rows`.
        """
        views = []
        for row in in_order(rows):
            members = await self._lookup.members(row) if row.is_head else ()
            views.append(sent_view(row, self._gateway, self._now(), members, tools=tools))
        return views

    async def received(
        self, rows: Sequence[InboxRow], *, tools: bool = False, is_whole: bool = False
    ) -> list[MessageView]:
        """Build views of received messages, with body previews."""
        stored = await self._store.messages([row.key for row in rows]) if rows else []
        return [
            inbox_view(
                self._gateway.ledger.get(row.key) or row,
                self._gateway,
                self._now(),
                one_line(message.body[:400], PREVIEW)
                if message and row.kind in MESSAGE_KINDS and not is_ciphertext(row)
                else "",
                tools=tools,
                is_whole=is_whole,
            )
            for row, message in zip(rows, stored, strict=True)
        ]

    async def journal(self, msg_ids: Sequence[MsgId]) -> list[JournalLine]:
        """Return the local journal entries of these messages, oldest first."""
        return self.lines(await self._store.journal(msg_ids=msg_ids, limit=MAX_JOURNAL_LINES))

    def lines(self, steps: Sequence[JournalRow]) -> list[JournalLine]:
        roster, host = self._gateway.roster, self._gateway.settings.me.host
        known = {step.gid for step in steps if step.gid is not None and roster.knows(step.gid)}
        return [
            journal_line(step, host, roster.address(step.gid, HostId("")) if step.gid in known else "")
            for step in steps
        ]

    def _now(self) -> WallMs:
        return self._executor.clock.now().wall
