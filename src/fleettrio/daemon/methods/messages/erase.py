"""The `erase` method."""

from collections.abc import Sequence

import trio

from fleettrio.core.erasure import EraseRequested
from fleettrio.core.model.kinds import RECALLABLE_KINDS
from fleettrio.core.model.notices import request_of
from fleettrio.core.model.requests import CancelRequested
from fleettrio.core.model.rows import ERASED, InboxRow, SentRow
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import ASK_OPERATOR, identity_of
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.store.history.search import Filter
from fleettrio.daemon.views.broadcast import in_order
from fleettrio.daemon.views.erasures import PENDING, erasure_views
from fleettrio.daemon.views.lookup import FIND_ID, Lookup
from fleettrio.errors import FAILED, USAGE, WAITING
from fleettrio.ids import Gid, HostId, short_id
from fleettrio.schema.erasures import Erase, Erased
from fleettrio.wire.kinds import MESSAGE_KINDS

LOCAL_WAIT_S, REMOTE_WAIT_S = 20.0, 5.0
"""How long the call waits for this host, and then for those that are online."""
_MAX_COPIES = 50
_SEARCHED_BYTES = 200


class EraseMethods:
    """The handler for `erase`."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._me = executor.gateway.settings.me
        self._lookup = Lookup(executor)

    def methods(self) -> dict[str, Handler]:
        return {"erase": self.erase}

    async def erase(self, params: Erase, caller: Caller, connection: Connection) -> Erased:
        gid = identity_of(caller)
        received, sent = await self._lookup.both(await self._last(gid) if params.id == "@last" else params.id, gid)
        sent = [await self._lookup.refresh(row) for row in in_order(sent)]
        first: InboxRow | SentRow = sent[0] if sent else received[0]
        self._check(first, gid, is_sent=bool(sent))
        sent = (sent and self._gateway.scheduler.together_with(sent[0])) or sent
        notices = await self._notices(sent)
        wake_ups = [row for row in notices if row.re and row.state.is_open]  # a model would wait for ever without one
        copies = await self._copies(first, gid) | {row.msg_id for row in wake_ups}
        for row in sent if first.kind in RECALLABLE_KINDS else ():
            if self._gateway.outbox.can_recall(row) or row.pool:
                await self._executor.request(CancelRequested(NEW_CALL, row), session=connection.session)
        rows = (*(sent or received), *(row for row in notices if row not in wake_ups))
        await self._executor.request(EraseRequested(NEW_CALL, rows))
        await self._await_hosts(first, rows)
        return self._result(first, copies - {row.msg_id for row in rows})

    def _check(self, first: InboxRow | SentRow, gid: Gid, *, is_sent: bool) -> None:
        """Raise `CallError` unless `gid` may erase the message, and it has a text."""
        short = short_id(first.msg_id)
        if gid != self._me.human and not (is_sent and gid == first.sender):
            raise CallError(FAILED, "not-yours", f"only its sender or the operator can erase {short}", ASK_OPERATOR)
        if first.kind not in MESSAGE_KINDS:
            raise CallError(FAILED, "no-body", f"{short} is not a message, and has no text to erase", *FIND_ID)

    async def _await_hosts(self, first: InboxRow | SentRow, rows: Sequence[InboxRow | SentRow]) -> None:
        with trio.move_on_after(LOCAL_WAIT_S):
            await self._executor.wait_until(lambda: all(self._me.host not in self._awaited(row) for row in rows))
        with trio.move_on_after(REMOTE_WAIT_S):
            await self._executor.wait_until(lambda: not self._awaited(first))

    def _result(self, first: InboxRow | SentRow, copies: set[str]) -> Erased:
        hosts = erasure_views(first, self._gateway, self._executor.clock.now().wall)
        states, erasure = {host.state for host in hosts} - {ERASED}, self._gateway.erasures.of(first)
        return Erased(
            first.msg_id,
            short_id(first.msg_id),
            hosts,
            exit_code=FAILED if states - {PENDING} else WAITING if states else 0,
            sender_host=erasure.origin if erasure and not erasure.by_sender else "",
            copies=[short_id(each) for each in sorted(copies)],
        )

    async def _last(self, gid: Gid) -> str:
        """Return the id of the caller's last sent message. Raise `CallError` if it may mean one that it has read."""
        sent = await self._executor.store.last_sent(gid)
        if sent is None:
            return "@last"
        read = await self._executor.store.last_delivered(gid)
        if gid == self._me.human and read and read.at > sent.ts and read.trace_id != sent.trace_id:
            text = f"@last could be {short_id(sent.msg_id)}, which you sent, or {short_id(read.msg_id)}, which you read"
            raise CallError(USAGE, "ambiguous", f"{text}; nothing was erased", "use one of these ids")
        return sent.msg_id

    def _awaited(self, row: InboxRow | SentRow) -> list[str]:
        """Return the hosts that may yet confirm soon."""
        now, roster = self._executor.clock.now().wall, self._gateway.roster
        views = erasure_views(row, self._gateway, now)
        return [view.host for view in views if view.state == PENDING and not roster.is_offline(HostId(view.host), now)]

    async def _notices(self, sent: Sequence[SentRow]) -> list[InboxRow]:
        """Return this gateway's notices that a message got no answer. They quote its beginning or its progress."""
        rows, _ = await self._executor.store.by_trace(sent[0].trace_id) if sent else ([], [])
        ids = {row.msg_id for row in sent}
        return [row for row in rows if (request := request_of(row, self._me.gid)) and request[0] in ids]

    async def _copies(self, row: InboxRow | SentRow, caller: Gid) -> set[str]:
        """Return the ids of the messages that the caller may read, and that contain the whole text of `row`."""
        store = self._executor.store
        if self._gateway.erasures.of(row):
            return set()
        if isinstance(row, SentRow):
            text = (await self._lookup.kept_body(row) or b"").strip()
        else:
            text = stored.body.strip() if (stored := await store.message(*row.key)) else b""
        if not (words := text[:_SEARCHED_BYTES].decode(errors="ignore").strip()):
            return set()
        wanted = Filter(viewer=None if caller == self._me.human else caller, words=words)
        page = await store.history.search(wanted, _MAX_COPIES)
        return {entry.row.msg_id for entry in page.entries if text in entry.body}
