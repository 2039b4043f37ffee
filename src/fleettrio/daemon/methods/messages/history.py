"""The `history` method: list and search the text of sent and received messages."""

from collections.abc import Mapping

from fleettrio import schema
from fleettrio.core.model.rows import InboxRow
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.permissions import identity_of
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.store.history.search import Entry, Filter
from fleettrio.daemon.views.addresses import agents_named
from fleettrio.daemon.views.broadcast import group_name
from fleettrio.daemon.views.conversations import Conversations
from fleettrio.daemon.views.encryption import is_ciphertext
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.messages import inbox_view, sent_view
from fleettrio.ids import Gid
from fleettrio.transports.nonces import new_nonce
from fleettrio.transports.text.frame import quote
from fleettrio.transports.text.sanitise import clean
from fleettrio.wire.file_names import label
from fleettrio.wire.kinds import Kind


class HistoryMethods:
    """The handler for `history`."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._archive = executor.store.history
        self._lookup = Lookup(executor)
        self._conversations = Conversations(executor)

    def methods(self) -> dict[str, Handler]:
        return {"history": self.history}

    async def history(self, params: schema.History, caller: Caller, connection: Connection) -> schema.HistoryResult:
        gid = identity_of(caller)
        viewer = None if gid == self._gateway.settings.me.human else gid
        wanted = Filter(
            viewer=viewer,
            agents=await agents_named(self._executor, params.agent),
            words=params.search,
            trace_id=await self._lookup.trace_id(params.trace, gid) if params.trace else "",
            since=params.since,
            before=params.before,
            after=params.after,
            outcome=params.outcome,
            host=self._gateway.settings.me.host,
            bulk=await self._conversations.bulk_routes() if params.fold and viewer is None else frozenset(),
        )
        page = await self._archive.search(wanted, params.limit)
        parties = {party for entry in page.entries for party in (entry.row.sender, entry.row.gid)}
        former = await self._archive.former_names([gid for gid in parties if not self._gateway.roster.knows(gid)])
        messages = [self._message(entry, former, viewer if params.framed else None) for entry in page.entries]
        return schema.HistoryResult(messages, bool(page.before), page.before, page.folded, page.newest)

    def _message(self, entry: Entry, former: Mapping[Gid, str], reader: Gid | None) -> schema.HistoryMessage:
        """Build the result for one message. It is quoted for the agent `reader`, unless that is its sender."""
        row, gateway, now = entry.row, self._gateway, self._executor.clock.now().wall
        me = gateway.settings.me.host
        if isinstance(row, InboxRow):
            view, from_host, to_host = inbox_view(row, gateway, now), row.from_host, me
        else:
            view, from_host, to_host = sent_view(row, gateway, now), me, row.to_host
        sender = f"{former[row.sender]}@{from_host}" if row.sender in former else view.sender
        to = f"{former[row.gid]}@{to_host}" if row.gid in former else view.recipient
        if row.kind == Kind.BROADCAST:
            to = group_name(row.to)
        body = b"" if is_ciphertext(row) else entry.body
        files = [(label(file.name, file.original), file.size) for file in view.files]
        is_quoted = reader not in (None, row.sender)
        return schema.HistoryMessage(
            msg_id=row.msg_id,
            short=view.short,
            sender=sender,
            to=to,
            text=clean(body),
            ts=row.ts,
            trace_id=row.trace_id,
            re=row.re,
            kind=row.kind,
            state="answered" if entry.is_answered else view.state,
            reason=view.reason,
            framed=quote(view.short, sender, to, body, new_nonce(), files=files) if is_quoted else "",
            files=view.files,
            erased=bool(view.erased),
        )
