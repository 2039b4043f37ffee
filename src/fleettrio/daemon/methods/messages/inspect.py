"""The methods that list, show and cancel messages."""

import contextlib
import itertools

import trio

from fleettrio import schema
from fleettrio.core.model import requests as ask
from fleettrio.core.model.kinds import RECALLABLE_KINDS
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.rows import InboxRow, SentRow, SentState
from fleettrio.daemon.agents.framing import frame_for_display
from fleettrio.daemon.methods.agents.steering import SteeringMethods
from fleettrio.daemon.methods.messages.heads import Heads
from fleettrio.daemon.methods.messages.keys import KeyMethods, is_unfinished
from fleettrio.daemon.methods.messages.send import SendMethods
from fleettrio.daemon.methods.messages.wait import WaitMethods
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import identity_of
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.views.attempts import attempt_views
from fleettrio.daemon.views.encryption import UNREAD, is_ciphertext
from fleettrio.daemon.views.lookup import FIND_RECEIVED_ID, Lookup
from fleettrio.daemon.views.messages import Viewer, sent_view
from fleettrio.errors import FAILED, FleetTrioError
from fleettrio.ids import MsgId, WallMs, short_id
from fleettrio.schema.keys import CancelKey, KeyCancelled
from fleettrio.transports.abilities import PerMessage
from fleettrio.transports.nonces import new_nonce
from fleettrio.transports.text.frame import quote
from fleettrio.transports.text.sanitise import clean
from fleettrio.wire.envelope import Kind
from fleettrio.wire.file_names import label

CANCEL_WAIT_S = 4.0
_UNDO_HINTS: dict[str, tuple[str, str]] = {
    Kind.SPAWN: ("fleettrio stop {id}", "fleet_stop with target {id}"),
    Kind.PAUSE: ("fleettrio resume TARGET", ""),
}
"""The command, and the tool if there is one, that undoes each control request."""
_SHOW_HINTS = ("fleettrio show {id}", "fleet_trace with id {id}")


class InspectMethods:
    """Handlers for inspecting messages. `methods` also includes the send and wait handlers."""

    def __init__(self, executor: Executor, heads: Heads | None = None) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._store = executor.store
        self._lookup = Lookup(executor)
        self._viewer = Viewer(executor, self._lookup)
        self.steering = SteeringMethods(executor)
        self.waiting = WaitMethods(executor, self._lookup, self._viewer)
        self.sending = SendMethods(executor, self._lookup, self._viewer, heads)

    def methods(self) -> dict[str, Handler]:
        return {
            **self.sending.methods(),
            **KeyMethods(self._executor).methods(),
            "inbox": self.inbox,
            "show": self.show,
            "body": self.body,
            "framed": self.framed,
            "cancel": self.cancel,
            "cancel_key": self.cancel_key,
            **self.waiting.methods(),
        }

    async def cancel(self, params: schema.Cancel, caller: Caller, connection: Connection) -> schema.Shown:
        rows = await self._lookup.all_sent(params.id, identity_of(caller))
        rows = self._gateway.scheduler.together_with(rows[0]) or rows
        if rows[0].kind not in RECALLABLE_KINDS:
            short, kind = short_id(rows[0].msg_id), rows[0].kind
            text = f"{short} is a {kind} request and cannot be cancelled"
            hint, tool_hint = (template.format(id=short) for template in _UNDO_HINTS.get(kind, _SHOW_HINTS))
            raise CallError(FAILED, "not-called-back", text, hint, tool_hint)
        rows = await self._recall(rows, connection)
        interrupted = await self.steering.interrupt_tasks(rows, identity_of(caller)) if params.interrupt else []
        rows = [await self._lookup.refresh(row) for row in rows]
        views = await self._viewer.sent(rows, tools=caller.uses_tools)
        return schema.Shown(views, await self._viewer.journal([rows[0].msg_id]), interrupted)

    async def cancel_key(self, params: CancelKey, caller: Caller, connection: Connection) -> KeyCancelled:
        gid = identity_of(caller)
        numbered = await self._store.rows_by_prefix(params.key, gid)
        stored = [*await self.sending.rows_for_key(params.key, gid), *itertools.chain(*numbered.values())]
        if not stored:
            text = f"you have no message with the key {params.key[:64]!r}"
            raise CallError(FAILED, "unknown-key", text, "use the key that the batch printed, as the same sender")
        latest = (self._gateway.outbox.latest(row) for row in stored if row.kind in RECALLABLE_KINDS)
        # The queued ones go first, or a member that becomes free would take the next.
        rows = await self._recall(
            sorted(filter(is_unfinished, latest), key=lambda row: not row.is_unassigned), connection
        )
        result = KeyCancelled()
        try:
            await self.steering.interrupt_tasks(rows if params.interrupt else [], gid)
        except FleetTrioError as error:
            result.problem = str(error)
        for row in [await self._lookup.refresh(row) for row in rows]:
            if is_unfinished(row):
                (result.pending if row.recalling else result.started).append(short_id(row.msg_id))
            elif outcome_of(row) not in (Outcome.ANSWERED, Outcome.DELIVERED):
                result.cancelled.append(short_id(row.msg_id))
        return result

    async def _recall(self, rows: list[SentRow], connection: Connection) -> list[SentRow]:
        """Recall messages, wait briefly for their recipients' hosts, and return the rows as they then are."""
        session = connection.session
        for row in rows:
            await self._executor.request(ask.CancelRequested(NEW_CALL, row), session=session)
        rows = [await self._lookup.refresh(row) for row in rows]
        if any(row.recalling for row in rows):
            with contextlib.suppress(trio.TooSlowError):
                event = ask.WaitRequested(NEW_CALL, session, rows[0].sender, tuple(rows), "final")
                await self._executor.request(event, session=session, limit_s=CANCEL_WAIT_S)
            rows = [await self._lookup.refresh(row) for row in rows]
        return rows

    # --- queries

    async def inbox(self, params: schema.Inbox, caller: Caller, connection: Connection) -> schema.InboxRows:
        gid = identity_of(caller)
        limit = max(1, min(params.limit, 1_000))
        if params.sent:
            human = self._gateway.settings.me.human
            scheduled = [
                row for rows in self._gateway.scheduler.requests() for row in rows if gid in (row.sender, human)
            ]
            sent = [
                row for row in await self._store.sent_rows(gid, limit=limit) if row.state is not SentState.SCHEDULED
            ]
            views = await self._viewer.sent([*scheduled, *sent][:limit])
            total = sum(row.sender != gid for row in scheduled) + await self._store.count_sent(gid)
        else:
            rows = await self._store.inbox_rows(gid, open_only=not params.all, limit=limit)
            views = await self._viewer.received(sorted(rows, key=lambda row: not _is_open_question(row)))
            total = await self._store.count_inbox(gid, open_only=not params.all)
        return schema.InboxRows(self._gateway.roster.address(gid, self._gateway.settings.me.host), views, total)

    async def show(self, params: schema.Show, caller: Caller, connection: Connection) -> schema.Shown:
        gid = identity_of(caller)
        inbox, sent = await self._lookup.both(params.id, gid)
        sent = (sent and self._gateway.scheduler.together_with(sent[0])) or sent
        if gid != self._gateway.settings.me.human:
            inbox, sent = [r for r in inbox if gid in (r.gid, r.sender)], [r for r in sent if gid in (r.gid, r.sender)]
            if not inbox and not sent:
                raise CallError(FAILED, "not-yours", f"you did not send or receive {params.id}", *FIND_RECEIVED_ID)
        views = await self._viewer.sent(sent) + await self._viewer.received(inbox, is_whole=True)
        ids = sorted({view.msg_id for view in views})
        own = [row for row in sent if row.pool and gid in (row.sender, self._gateway.settings.me.human)]
        attempts = [attempt for row in own for attempt in attempt_views(row, self._gateway)]
        return schema.Shown(views, await self._viewer.journal([MsgId(i) for i in ids]), attempts=attempts)

    async def body(self, params: schema.BodyOf, caller: Caller, connection: Connection) -> schema.Body:
        row, body = await self._read(params.id, caller)
        summary = row.about if isinstance(row, InboxRow) else ""
        return schema.Body(row.msg_id, body, summary or clean(body))

    async def framed(self, params: schema.BodyOf, caller: Caller, connection: Connection) -> schema.Framed:
        row, body = await self._read(params.id, caller)
        if isinstance(row, InboxRow):
            return schema.Framed(row.msg_id, frame_for_display(row, body, self._executor).framed)
        view = sent_view(row, self._gateway, self._now())
        files = [(label(file.name, file.original), file.size) for file in view.files]
        return schema.Framed(row.msg_id, quote(view.short, view.sender, view.recipient, body, new_nonce(), files))

    # --- helpers

    async def _read(self, message_id: str, caller: Caller) -> tuple[InboxRow | SentRow, bytes]:
        """Return a message that the caller sent or received, and its body."""
        row = await self._lookup.with_content(message_id, identity_of(caller))
        if isinstance(row, SentRow):
            return row, await self._lookup.sent_body(row)
        worker = self._executor.workers.get(row.gid) if row.gid == identity_of(caller) else None
        if worker and isinstance(worker.transport, PerMessage):
            worker.transport.on_fetched(short_id(row.msg_id))
        if is_ciphertext(row):
            text = f"the body of {short_id(row.msg_id)} cannot be shown: {UNREAD}"
            raise CallError(FAILED, "no-body", text, "ask its sender to send it again")
        stored = await self._store.message(row.msg_id, row.gid)
        if stored is None:
            text = f"the body of {short_id(row.msg_id)} is no longer stored"
            raise CallError(FAILED, "no-body", text, "it was pruned, or is damaged; `fleettrio doctor` tells which")
        return row, stored.body

    def _now(self) -> WallMs:
        return self._executor.clock.now().wall


def _is_open_question(row: InboxRow) -> bool:
    """Return whether an asker is still waiting for an answer. Such rows are listed first."""
    return row.kind == Kind.ASK and row.state.is_open
